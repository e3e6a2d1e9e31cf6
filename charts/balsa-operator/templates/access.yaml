{{- $account := include "operator.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "operator.labels" . }}
{{- $kind := .Values.allNamespaces | ternary "ClusterRole" "Role" }}
{{- range .Values.allNamespaces | ternary (list "") (.Values.watchNamespaces | default (list .Release.Namespace)) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $account }}
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{ include "operator.labels" $ }}
rules:
  - {apiGroups: [balsa.kv], resources: [balsaclusters], verbs: [get, list, watch]}
  - {apiGroups: [balsa.kv], resources: [balsaclusters/status], verbs: [patch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, create, delete]}
  - {apiGroups: [""], resources: [pods/portforward], verbs: [get, create]}
  {{- if $.Values.allowCrashTest }}
  - {apiGroups: [""], resources: [pods/exec], verbs: [get, create]} # only to grant it to the failover test
  {{- end }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, patch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, create, patch, delete]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, patch]}
  # The admission plugin OwnerReferencesPermissionEnforcement requires `delete` to adopt an object.
  - {apiGroups: [""], resources: [services], verbs: [get, create, patch, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, create, patch, delete]}
  - {apiGroups: [""], resources: [serviceaccounts], verbs: [get, create, patch, delete]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [roles, rolebindings], verbs: [get, create, patch, delete]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, create, patch, delete]}
  - {apiGroups: [batch], resources: [cronjobs], verbs: [get, create, patch, delete]}
  - {apiGroups: [monitoring.coreos.com], resources: [servicemonitors, prometheusrules], verbs: [get, create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $account }}
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{ include "operator.labels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $account }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
