# Everything that can be switched on.
replicaCount: 5
initialSize: 3
image: {repository: registry.example/balsa, tag: "1.2.3", pullPolicy: Always}
imagePullSecrets: [{name: pull}]
fullnameOverride: store
config: {log_format: text, election_timeout_ms: 1000, value_bytes_max: 2097152}
extraEnv: [{name: RUST_BACKTRACE, value: "1"}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /tmp}]
sidecars:
  - name: agent
    image: registry.example/agent:1.0
    env: [{name: PORT, value: 9100}]
    ports: [{name: agent, containerPort: 9100}]
    volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
commonAnnotations: {example.com/owner: platform}
persistence: {size: 100Gi, storageClass: fast, whenDeleted: Delete, annotations: {example.com/snapshots: 7}}
service: {type: LoadBalancer, port: 80, annotations: {example.com/internal: "true"}}
serviceAccount: {annotations: {example.com/role: balsa}}
networkPolicy:
  clients:
    - namespaceSelector: {matchLabels: {team: shop}}
podDisruptionBudget: {maxUnavailable: 2}
nodeSelector: {disk: nvme}
tolerations: [{key: dedicated, operator: Equal, value: balsa, effect: NoSchedule}]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {app.kubernetes.io/name: balsa}}
priorityClassName: system-cluster-critical
podAnnotations: {example.com/note: "yes"}
podLabels: {team: platform}
minReadySeconds: 5
metrics:
  serviceMonitor: {enabled: true, interval: 5s, labels: {release: prometheus}}
  prometheusRule: {enabled: true, labels: {release: prometheus}}
  dashboard: {enabled: true}
security:
  tlsSecret: kv-tls
  clientCA: kv-clients
backup:
  to: s3://backups/orders/
  interval: 15m
  secret: s3
  region: eu-west-1
  caConfigMap: s3-ca
  keySecret: backup-key
  existingClaim: old-backups
restore: {from: /backups/orders, allowEmpty: true}
