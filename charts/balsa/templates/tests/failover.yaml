{{- include "balsa.check" . }}
{{- /*
The failover test's account, and the test as a Job. These are ordinary objects and not hooks, because Helm 3 fails to print
logs if any test hook is not a Pod.
*/}}
{{- if include "balsa.failoverTest.enabled" . }}
{{- $name := include "balsa.fullname" . }}
{{- $test := printf "%s-failover" $name }}
{{ include "balsa.podAccount" (list . $test (include "balsa.testLabels" .) (include "balsa.failoverTest.crash" .)) }}
---
# A template that never runs by itself: kubectl create job NAME --from=cronjob/{{ $test }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $test }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.mergeLabels" (list . (include "balsa.testLabels" .) dict) | nindent 4 }}
  {{- include "balsa.annotations" . }}
spec:
  suspend: true
  schedule: "@yearly"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels:
            {{- include "balsa.failoverTest.podLabels" . | nindent 12 }}
          annotations:
            {{- include "balsa.failoverTest.podAnnotations" . | nindent 12 }}
        spec:
          {{- include "balsa.failoverTest.podSpec" . | nindent 10 }}
{{- end }}
