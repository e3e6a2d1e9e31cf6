# One member, and as little around it as can be.
replicaCount: 1
serviceAccount: {create: false, name: default}
networkPolicy: {enabled: false}
podDisruptionBudget: {enabled: false}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app.kubernetes.io/name: balsa}}}
