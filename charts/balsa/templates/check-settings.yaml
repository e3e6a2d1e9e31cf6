{{- include "balsa.check" . }}
{{- /* A pre-upgrade hook: the new image validates the new settings before any Pod stops.

It runs `pre-stop`, which validates the settings as `serve` does and has nothing to wait for in a Pod without a node. Every
released image has that command, so an upgrade back to an older image is checked, too. */}}
{{- if and (ne (toString (.Values.upgrade).checkSettings) "false") (include "balsa.rollout" . | fromJson) }}
{{- $name := include "balsa.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $spec := include "balsa.podSpec" . | fromYaml }}
{{- $node := first $spec.containers }}
{{- /* The check does not access the backup destination, so it gets neither its credentials nor any volume. */}}
{{- $env := list }}
{{- range $node.env }}{{ if not (hasPrefix "AWS_" .name) }}{{ $env = append $env . }}{{ end }}{{ end }}
{{- $_ := set $node "env" $env }}
{{- /* The upgrade itself may create the Secrets and ConfigMaps that variables refer to. */}}
{{- range $node.env }}
{{- with or (.valueFrom).secretKeyRef (.valueFrom).configMapKeyRef }}{{ $_ := set . "optional" true }}{{ end }}
{{- end }}
{{- /* A node rejects an unknown flag, but only warns about an unknown variable. Settings that the release already has stay
variables, so that an old misspelling blocks no other change. */}}
{{- $arguments := list "pre-stop" }}
{{- $existing := list }}
{{- range $live.spec.template.spec.containers }}{{ range .env }}{{ $existing = append $existing .name }}{{ end }}{{ end }}
{{- range $setting, $value := .Values.config }}
{{- $variable := include "balsa.variable" $setting }}
{{- if and (include "balsa.text" $value) (not (has $variable $existing)) }}
{{- $arguments = append $arguments (printf "--%s=%s" (trimPrefix "BALSA_" $variable | lower | replace "_" "-") (include "balsa.text" $value)) }}
{{- end }}
{{- end }}
{{- /* An injected sidecar would keep the Pod from finishing. */}}
{{- $noSidecar := dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled" "kuma.io/sidecar-injection" "disabled" "consul.hashicorp.com/connect-inject" "false" }}
{{- /* Not the nodes' labels: Services and anti-affinity rules must not select this Pod. BALSA_SLOT comes from pod-index. */}}
{{- $labels := dict "app.kubernetes.io/component" "check-settings" "apps.kubernetes.io/pod-index" "0" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-check-settings
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.texts" (merge $labels $noSidecar (.Values.podLabels | default dict)) | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    {{- toYaml $noSidecar | nindent 4 }}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 120 # for an image that cannot be pulled
  # The current account, because a new one does not exist yet.
  serviceAccountName: {{ $live.spec.template.spec.serviceAccountName }}
  {{- pick $spec "automountServiceAccountToken" "enableServiceLinks" "imagePullSecrets" "securityContext" "nodeSelector" "tolerations" | toYaml | nindent 2 }}
  {{- with ($spec.affinity).nodeAffinity }}
  affinity:
    nodeAffinity:
      {{- toYaml . | nindent 6 }}
  {{- end }}
  containers:
    - name: check-settings
      args: {{ toJson $arguments }}
      resources:
        {{- with (.Values.upgrade).resources }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        requests: {cpu: 10m, memory: 32Mi}
        limits: {cpu: 500m, memory: 128Mi}
        {{- end }}
      {{- pick $node "image" "imagePullPolicy" "env" "securityContext" "terminationMessagePolicy" | toYaml | nindent 6 }}
{{- end }}
