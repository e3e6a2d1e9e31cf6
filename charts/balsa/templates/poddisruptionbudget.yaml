{{- include "balsa.check" . }}
{{- if include "balsa.isOn" .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "balsa.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotations" . }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  # Without a leader no Pod is ready, and each that is left may be the one that makes the quorum: then none is evicted.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      {{- include "balsa.selector" . | nindent 6 }}
{{- end }}
