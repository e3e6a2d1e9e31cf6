# Values that are also a BalsaCluster's spec. A unit test of balsa-deploy compares the operator's objects with this golden file.
replicaCount: 5
commonLabels: {team: shop, app.kubernetes.io/name: ignored}
config: {quota_bytes: 10000000000}
listenHost: "[::]"
minReadySeconds: 5
resources: {requests: {cpu: 500m}, limits: {memory: 2Gi}}
persistence: {size: 16Gi, storageClass: fast}
service: {type: LoadBalancer, port: 80, annotations: {example.com/internal: "true"}, labels: {team: edge}}
etcd: {enabled: true}
serviceAccount: {annotations: {example.com/role: backup}}
networkPolicy: {clients: [{namespaceSelector: {matchLabels: {team: shop}}}]}
security:
  closed: true
  tlsSecret: tls
  clientCA: ca
  issuers: {sso: {url: "https://127.0.0.1:1/realms/a", audience: balsa, groupsClaim: groups}}
  roles: {shop: {allow: [{prefix: shop/, can: [read]}], members: ["kubernetes:shop/web"]}}
backup: {to: "s3://b/", secret: s3, region: lab, caConfigMap: ca, keySecret: key, interval: 15m, retention: daily=30}
restore: {from: "s3://b/", allowEmpty: true}
metrics:
  serviceMonitor: {enabled: true, labels: {release: prometheus}}
  prometheusRule: {enabled: true, labels: {release: prometheus}}
  dashboard: {enabled: true, labels: {folder: storage}}
