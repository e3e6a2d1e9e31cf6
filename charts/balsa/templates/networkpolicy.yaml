{{- include "balsa.check" . }}
{{- if include "balsa.isOn" .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "balsa.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotations" . }}
spec:
  podSelector:
    matchLabels:
      {{- include "balsa.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              {{- include "balsa.selector" . | nindent 14 }}
    - ports:
        - port: client
        {{- if include "balsa.etcd" . }}
        - port: etcd
        {{- end }}
      {{- if .Values.networkPolicy.clients }}
      from:
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
        # The nodes themselves, when they join, and the failover test.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "balsa.name" . }}
              app.kubernetes.io/instance: {{ .Release.Name }}
      {{- end }}
{{- end }}
