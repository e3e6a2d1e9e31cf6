{{- include "balsa.check" . }}
{{- $name := include "balsa.fullname" . }}
{{- if include "balsa.isOn" .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "balsa.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotationsWith" (list . .Values.serviceAccount.annotations) }}
---
{{- end }}
# The mark that this cluster was founded: nodes write it, outside of their volumes, so that blank disks never found another
# one in its place. Without data here: what nodes write stays through upgrades.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-founding
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotations" . }}
{{- with .Values.security }}
---
# What clients have to trust. The nodes write it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-ca
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "balsa.labels" $ | nindent 4 }}
  {{- include "balsa.annotations" $ }}
{{- if not .keySecret }}
---
# The cluster key. The first founder writes it, and whoever has a copy writes it again if it is lost.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "balsa.keySecret" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "balsa.labels" $ | nindent 4 }}
  {{- include "balsa.annotations" $ }}
type: Opaque
{{- end }}
{{- end }}
---
# All that a node may do: read how large its StatefulSet is meant to be, and read and write the mark, the key and the certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotations" . }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-founding{{ if .Values.security }}, {{ $name }}-ca{{ end }}]
    verbs: [get, patch]
  {{- if .Values.security }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "balsa.keySecret" . }}]
    verbs: [get, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- include "balsa.annotations" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "balsa.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
