{{- /* Values kept from an older release have no `clusterRoles`. */}}
{{- if ne (toString .Values.clusterRoles) "false" }}
{{- $account := include "operator.name" . }}
{{- $prefix := printf "%s:%s" .Release.Namespace $account }}
# Lets the operator see zones, cordons and taints.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $prefix }}:hosts
  labels: {{ include "operator.labels" . }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $prefix }}:hosts
  labels: {{ include "operator.labels" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote (printf "%s:hosts" $prefix) }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }}}
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "create, update, patch, delete, deletecollection" }}
---
# Extends the built-in role `{{ $role }}`, and with it `admin`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $prefix }}:{{ $role }}
  labels: {{ set (include "operator.labels" $ | fromJson) (printf "rbac.authorization.k8s.io/aggregate-to-%s" $role) "true" | toJson }}
rules:
  - {apiGroups: [balsa.kv], resources: [balsaclusters, balsaclusters/scale], verbs: [{{ $verbs }}]}
{{- end }}
{{- end }}
