{{- include "balsa.check" . }}
{{- /*
The failover test for `helm test`. `helm template` prints hooks like any other object, and applying this one would start the
test. It is therefore rendered only if Helm is connected to a cluster: `lookup` then returns a list, even an empty one, and
otherwise nothing. The Pod is kept after a success, because Helm 3 deletes hooks before it reads their logs.
*/}}
{{- if and (include "balsa.failoverTest.enabled" .) (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "balsa.fullname" . }}-failover-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.failoverTest.podLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- include "balsa.failoverTest.podAnnotations" . | nindent 4 }}
spec:
  {{- include "balsa.failoverTest.podSpec" . | nindent 2 }}
{{- end }}
