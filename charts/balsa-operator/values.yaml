# The operator's image. New clusters use it too, unless they name their own.
image:
  # Image name, including the registry and optionally a tag or digest
  repository: balsa
  # Image tag or digest. Defaults to the chart's appVersion
  tag: ""
  pullPolicy: IfNotPresent
# Image pull secrets, as `[{name: ...}]`. New clusters use those of the same names in their own namespace
imagePullSecrets: []

# Namespaces to manage, which must exist. Defaults to the release's namespace
watchNamespaces: []
# Manage all namespaces, with a ClusterRole
allNamespaces: false
# Create ClusterRoles that let the operator read Kubernetes' nodes, and extend the built-in roles view, edit and admin to
# BalsaClusters. Without them, the operator does not know about cordons, zones or unused hosts
clusterRoles: true
# Let clusters set failoverTest.crash. The operator then needs, and gets, the permission to run commands in Pods
allowCrashTest: false

# Number of operators. One is enough, because clusters run without it
replicaCount: 1
# Address of the metrics port, 8080. If Pods have only IPv6 addresses, set "[::]"
listenHost: 0.0.0.0

metrics:
  podMonitor:
    # Create a PodMonitor for the Prometheus operator
    enabled: false
    labels: {}

resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 128Mi}
nodeSelector: {}
tolerations: []
podAnnotations: {}
