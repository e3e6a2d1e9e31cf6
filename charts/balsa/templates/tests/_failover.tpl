{{/* "true" unless the test is turned off. Values kept from an older release have no `enabled`. */}}
{{- define "balsa.failoverTest.enabled" -}}
{{- if ne (toString .Values.failoverTest.enabled) "false" }}true{{ end -}}
{{- end }}

{{/* "true" if the test has a round that kills the leader's process. */}}
{{- define "balsa.failoverTest.crash" -}}
{{- if include "balsa.failoverTest.enabled" . }}{{ include "balsa.isOn" .Values.failoverTest.crash }}{{ end -}}
{{- end }}

{{/* The test Pod opts out of sidecar injection, because a Pod does not finish while a sidecar container runs. */}}
{{- define "balsa.failoverTest.podLabels" -}}
{{- $defaults := dict "sidecar.istio.io/inject" "false" "kuma.io/sidecar-injection" "disabled" -}}
{{ include "balsa.testLabels" . }}
{{ include "balsa.texts" (mergeOverwrite $defaults (.Values.failoverTest.podLabels | default dict)) }}
{{- end }}

{{- define "balsa.failoverTest.podAnnotations" -}}
{{- $defaults := dict "linkerd.io/inject" "disabled" "consul.hashicorp.com/connect-inject" "false" -}}
{{ include "balsa.texts" (mergeOverwrite $defaults (.Values.failoverTest.podAnnotations | default dict)) }}
{{- end }}

{{- define "balsa.failoverTest.podSpec" -}}
{{- $name := include "balsa.fullname" . -}}
{{- $scheme := ternary "https" "http" (eq (include "balsa.isClosed" .) "true") -}}
{{- $endpoints := list (printf "%s://%s.%s.svc:%v" $scheme $name .Release.Namespace (int .Values.service.port)) -}}
{{- range $slot := until (include "balsa.replicas" . | int) -}}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s.%s.svc:3000" $scheme $name $slot (include "balsa.headless" $) $.Release.Namespace) -}}
{{- end -}}
restartPolicy: Never
serviceAccountName: {{ $name }}-failover
enableServiceLinks: false
{{- with include "balsa.pullSecrets" . }}
imagePullSecrets:
  {{- . | nindent 2 }}
{{- end }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- include "balsa.texts" . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
containers:
  - name: failover-test
    image: {{ include "balsa.image" . }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [/balsa-deploy]
    args:
      - --namespace={{ .Release.Namespace }}
      - --name={{ $name }}
      - failover-test
      - --endpoints={{ join "," $endpoints }}
      - --kills={{ .Values.failoverTest.kills }}
      - --per-second={{ .Values.failoverTest.perSecond }}
      {{- if include "balsa.failoverTest.crash" . }}
      - --crash
      {{- end }}
    {{- with .Values.failoverTest.resources }}
    resources:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    securityContext:
      {{- toYaml .Values.securityContext | nindent 6 }}
{{- if include "balsa.isClosed" . }}
    # The client's default location for its token and CA certificate.
    volumeMounts:
      - name: balsa
        mountPath: /var/run/secrets/balsa
        readOnly: true
volumes:
  - name: balsa
    projected:
      sources:
        - serviceAccountToken:
            audience: {{ include "balsa.audience" . }}
            path: token
        # Naming the key makes the kubelet wait until the nodes have published the certificate.
        - configMap:
            name: {{ $name }}-ca
            items: [{key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}
