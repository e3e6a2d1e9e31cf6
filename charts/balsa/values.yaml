# -- For a parent chart's `condition: balsa.enabled`
enabled: true
global:
  # -- Registry of the image. It replaces the one in `image.repository`
  imageRegistry: ""
  # -- Secrets for pulling the image, in addition to `imagePullSecrets`
  imagePullSecrets: []

# -- Number of members. Membership follows it, up and down, and also follows `kubectl scale`. An upgrade that does not change
# this value keeps the current size.
replicaCount: 3
# -- Number of members that found the cluster, from ordinal 0. Null: `replicaCount` at install (at most 9). It cannot change
# later. Set it if the chart is rendered without access to the cluster (`helm template`, Argo CD). Each such render sets the
# size to `replicaCount`, and so undoes `kubectl scale`.
initialSize: null

image:
  # -- Name of the image, with its registry. It may include the tag or digest
  repository: balsa
  # -- Tag or digest of the image. Empty: the chart's appVersion
  tag: ""
  # -- When to pull the image
  pullPolicy: IfNotPresent
# -- Secrets for pulling the image, as `[{name: ...}]`
imagePullSecrets: []

# -- Replaces the chart's name in the names of objects
nameOverride: ""
# -- Replaces the whole name of objects
fullnameOverride: ""

# -- Settings of the nodes, by their names in `balsa-node serve --help`, for example `election_timeout_ms: 1000`. The chart
# itself sets slots, addresses and peers.
config:
  # -- Format of the nodes' own logs: text or json
  log_format: json
# -- Where nodes listen: all IPv4 addresses of the Pod. Set `"[::]"` if Pods have only IPv6 addresses; it serves both
listenHost: 0.0.0.0
# -- Additional environment variables of the nodes, as a list of `{name, value}`
extraEnv: []

persistence:
  # -- Size of each member's volume. An upgrade cannot change it: see "Larger volumes" in docs/operating/kubernetes.md
  size: 8Gi
  # -- Storage class. Empty: the cluster's default. An upgrade cannot change it
  storageClass: ""
  # -- What happens to the volumes when the StatefulSet is deleted
  whenDeleted: Retain

service:
  # -- Type of the Service for clients
  type: ClusterIP
  # -- Port of the Service
  port: 3000
  # -- Annotations of the Service
  annotations: {}

etcd:
  # -- Serve etcd's API, too, on port 2379 of the Pods and Services, for programs that speak it
  enabled: false

serviceAccount:
  # -- Create a ServiceAccount for the nodes. It may access only its own StatefulSet, the cluster key, and two ConfigMaps for
  # what nodes record.
  create: true
  # -- Name of the ServiceAccount. Empty: derived from the release's name. Required if `create` is false
  name: ""
  # -- Annotations of the ServiceAccount
  annotations: {}

security:
  # -- Serve only callers with a name, from the first moment: a Pod's service account, or a token. Also closes a running cluster.
  # To open one again, set the role `anonymous` (docs/operating/security.md)
  closed: false
  # -- Your own Secret with the cluster key, as `cluster.key`. Empty: the nodes make a key when they found a cluster
  keySecret: ""
  # -- A Secret with your own certificate (`tls.crt`, `tls.key`), for names other than those of the chart's Services
  tlsSecret: ""
  # -- A ConfigMap whose `ca.crt` has the authorities for client certificates of etcd's API
  clientCA: ""
  # -- Roles by name, as in the API. The nodes keep them as they are here
  roles: {}
  # -- Whoever may `kubectl port-forward` to a Pod is an administrator. Kubernetes' own role `edit` allows that, and `exec` with it
  localAccess: true
  # -- Accept tokens without TLS, because a mesh encrypts
  plainTokens: false

networkPolicy:
  # -- Let only members reach the peers' port, and only `clients` the API's port
  enabled: true
  # -- Who may reach the API, as a list of NetworkPolicy peers. Empty: everyone who can reach the Pods. Besides your clients,
  # include Prometheus, which scrapes the same port.
  clients: []

upgrade:
  # -- Before an upgrade restarts any Pod, validate the settings with the new image, in a hook Pod
  checkSettings: true
  # -- Accept an upgrade that restarts a healthy member while another is down. Writes may stop. Set it back to false afterwards
  allowDegraded: false

podDisruptionBudget:
  # -- Limit how many members drains and similar operations may evict at a time
  enabled: true
  # -- How many members may be unavailable at a time
  maxUnavailable: 1

# -- Requests and limits of a node. There is no CPU limit, because throttling looks like a slow disk to the other nodes.
resources:
  requests:
    cpu: 100m
    memory: 256Mi
  limits:
    memory: 1Gi

# -- Affinity of the Pods, for hard placement rules. By default, Pods are only softly spread over nodes and zones
affinity: {}
# -- Labels that a Pod's node must have
nodeSelector: {}
# -- Taints that the Pods tolerate
tolerations: []
# -- How Pods are spread. Empty: softly over nodes and zones
topologySpreadConstraints: []
# -- Priority class of the Pods
priorityClassName: ""
# -- Annotations of the Pods
podAnnotations: {}
# -- Labels of the Pods
podLabels: {}

# -- Security context of the Pods
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# -- Security context of the containers
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# -- How long a Pod may take to stop, at least 15. A node hands over, serves clients for 5 s, until Services have forgotten it,
# and stops. Only if the other members need it, or if its removal has to wait, does it take longer.
terminationGracePeriodSeconds: 300
# -- How long a Pod must be ready before the next one is updated. This gives DNS servers time to forget its old address;
# otherwise clients lose a second trying it. CoreDNS caches for 5 s by default, and for 30 s as kubeadm sets it up. Kubernetes
# ignores this value before 1.34: there the next Pod itself waits before it stops, for a minute at most.
minReadySeconds: 10

# -- Nodes open their ports at once, whatever else they still have to do. This probe is for slow machines
startupProbe:
  periodSeconds: 1
  timeoutSeconds: 2
  failureThreshold: 120
# -- Succeeds while the node's engine runs, even if the node is slow or isolated
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# -- Succeeds if the node has caught up and knows a leader
readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3

metrics:
  serviceMonitor:
    # -- Create a ServiceMonitor, so that the Prometheus operator scrapes the nodes
    enabled: false
    # -- Scrape interval
    interval: 15s
    # -- Labels by which your Prometheus selects the ServiceMonitor
    labels: {}
  prometheusRule:
    # -- Create the alerts, for the Prometheus operator
    enabled: false
    # -- Labels by which your Prometheus selects the alerts
    labels: {}
  dashboard:
    # -- Create a ConfigMap with the dashboard, for Grafana's sidecar
    enabled: false
    # -- Labels by which the sidecar finds the dashboard
    labels:
      grafana_dashboard: "1"

failoverTest:
  # -- Provide the failover test, for `helm test` and as a suspended CronJob. Its ServiceAccount may delete the nodes' Pods
  enabled: true
  # -- How often `helm test` deletes the leader's Pod under load. The last deletion has no grace period
  kills: 3
  # -- Writes per second, and reads per second, during that test
  perSecond: 200
  # -- Requests and limits of the test's Pod. Without a CPU request, it may be starved on a busy node, and its requests time out
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
    limits:
      memory: 512Mi
  # -- Labels of the test's Pod. They override the defaults, which turn off the sidecar injection of service meshes
  podLabels: {}
  # -- Annotations of the test's Pod, which override the defaults in the same way
  podAnnotations: {}
