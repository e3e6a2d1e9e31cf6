{{- include "balsa.check" . }}
{{- /* A Job that replaces the failed Pods if an upgrade finds none ready, as after a mistake in the first installation. It is no
hook, because `helm upgrade --wait` would run a post-upgrade hook only once the Pods are ready. The next upgrade deletes it. */}}
{{- if (include "balsa.rollout" . | fromJson).isStuck }}
{{- $name := include "balsa.fullname" . }}
{{- $account := printf "%s-restart" $name }}
{{- $labels := dict "app.kubernetes.io/component" "restart-failed" | toYaml }}
{{- $spec := include "balsa.podSpec" . | fromYaml }}
{{ include "balsa.podAccount" (list . $account $labels false) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $account }}-{{ .Release.Revision }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.mergeLabels" (list . $labels dict) | nindent 4 }}
  {{- include "balsa.annotations" . }}
spec:
  backoffLimit: 1
  template:
    metadata:
      labels:
        {{- include "balsa.texts" (merge (fromYaml $labels) (include "balsa.noSidecar" . | fromYaml) (.Values.podLabels | default dict)) | nindent 8 }}
      annotations:
        {{- include "balsa.noSidecar" . | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $account }}
      {{- pick $spec "enableServiceLinks" "imagePullSecrets" "securityContext" "nodeSelector" "tolerations" | toYaml | nindent 6 }}
      containers:
        - name: restart-failed
          command: [/balsa-deploy, --namespace={{ .Release.Namespace }}, --name={{ $name }}, restart-failed]
          resources:
            {{- include "balsa.upgradeResources" . | nindent 12 }}
          {{- pick (first $spec.containers) "image" "imagePullPolicy" "securityContext" | toYaml | nindent 10 }}
{{- end }}
