{{- include "balsa.check" . }}
# Where nodes find each other: names of single Pods, before they are ready, too.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "balsa.headless" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
    balsa.kv/scrape: "true"
  {{- include "balsa.annotations" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "balsa.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 3000
      targetPort: client # HTTP and TLS
    - name: peer
      port: 3300
      targetPort: peer
      appProtocol: tcp
    {{- if include "balsa.etcd" . }}
    - name: etcd
      port: 2379
      targetPort: etcd
    {{- end }}
---
# Where clients ask: any member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "balsa.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labelsWith" (list . .Values.service.labels) | nindent 4 }}
  {{- include "balsa.annotationsWith" (list . .Values.service.annotations) }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "balsa.selector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ int .Values.service.port }}
      targetPort: client # HTTP and TLS
    {{- if include "balsa.etcd" . }}
    - name: etcd
      port: 2379
      targetPort: etcd # gRPC and TLS
    {{- end }}
