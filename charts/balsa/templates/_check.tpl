{{/* Refuses values that could not work, each with a sentence that says what would. Every template includes it first. The
schema knows only which values there are, and of which kind. */}}
{{- define "balsa.check" -}}
{{- if eq (toString .Values.enabled) "false" -}}
{{- fail (printf "enabled is false, but nothing switches this chart off: add `condition: %s.enabled` to its entry in the parent chart's dependencies" .Chart.Name) -}}
{{- end -}}
{{- range list "image" "persistence" "service" "serviceAccount" "networkPolicy" "podDisruptionBudget" "metrics" "failoverTest" "startupProbe" "livenessProbe" "readinessProbe" -}}
{{- if not (index $.Values .) -}}
{{- fail (printf "%s has no settings below it: leave its line out to get the defaults" .) -}}
{{- end -}}
{{- end -}}
{{- range list "serviceMonitor" "prometheusRule" "dashboard" -}}
{{- if not (index $.Values.metrics .) -}}
{{- fail (printf "metrics.%s has no settings below it: leave its line out to get the defaults" .) -}}
{{- end -}}
{{- end -}}

{{- include "balsa.checkNumber" (list "replicaCount" .Values.replicaCount 0 64) -}}
{{- if not (kindIs "invalid" .Values.initialSize) -}}
{{- include "balsa.checkNumber" (list "initialSize" .Values.initialSize 1 9) -}}
{{- end -}}
{{- include "balsa.checkNumber" (list "service.port" .Values.service.port 1 65535) -}}
{{- include "balsa.checkNumber" (list "minReadySeconds" .Values.minReadySeconds 0) -}}
{{- include "balsa.checkNumber" (list "terminationGracePeriodSeconds" .Values.terminationGracePeriodSeconds 15) -}}

{{- include "balsa.checkBytes" (list "persistence.size" .Values.persistence.size) -}}
{{- range $for := list "requests" "limits" -}}
{{- with (index ($.Values.resources | default dict) $for | default dict).memory -}}
{{- include "balsa.checkBytes" (list (printf "resources.%s.memory" $for) .) -}}
{{- end -}}
{{- end -}}

{{- if and (kindIs "float64" .Values.image.tag) (contains "." (include "balsa.text" .Values.image.tag)) -}}
{{- fail (printf "image.tag is the number %v: write it in quotes, because YAML drops a zero at its end" .Values.image.tag) -}}
{{- end -}}
{{- $image := include "balsa.image" . -}}
{{- if not (regexMatch "^[a-zA-Z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)*(:[a-zA-Z0-9_][a-zA-Z0-9_.-]*)?(@sha256:[0-9a-f]{64})?$" $image) -}}
{{- fail (printf "the image is %s, which is no name of one: write, for example, image.repository=registry.example:5000/balsa and image.tag=%s" $image .Chart.AppVersion) -}}
{{- end -}}

{{- $name := include "balsa.fullname" . -}}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $name) -}}
{{- fail (printf "the name of the objects would be %s: in fullnameOverride and nameOverride, use only lower-case letters, digits and dashes" $name) -}}
{{- end -}}
{{- if and (regexMatch "^[0-9]" $name) (eq (include "balsa.live" .) "{}") -}}
{{- fail (printf "the name of the objects would be %s, and that of a Service must begin with a letter: choose another with fullnameOverride" $name) -}}
{{- end -}}

{{- if not (regexMatch "^(0\\.0\\.0\\.0|::|\\[[0-9a-fA-F:]+\\]|[0-9.]+)$" .Values.listenHost) -}}
{{- fail (printf "listenHost is %s: it must be an IP address, 0.0.0.0 or \"[::]\" for all" .Values.listenHost) -}}
{{- end -}}
{{- if regexMatch "^(127\\.|\\[?::1\\]?$)" .Values.listenHost -}}
{{- fail (printf "listenHost is %s, where nobody outside of the Pod reaches a node: use 0.0.0.0 or \"[::]\"" .Values.listenHost) -}}
{{- end -}}

{{- range $setting, $value := .Values.config -}}
{{- if has (include "balsa.variable" $setting) (list "BALSA_SLOT" "BALSA_DATA" "BALSA_LISTEN" "BALSA_PEER_LISTEN" "BALSA_ADVERTISE" "BALSA_PEER_ADVERTISE" "BALSA_INITIAL_PEERS" "BALSA_JOIN" "BALSA_KUBERNETES_STATEFUL_SET") -}}
{{- fail (printf "config.%s cannot be set, because it differs between Pods: the chart does that" $setting) -}}
{{- end -}}
{{- end -}}

{{- range $setting := list "allow_anonymous" "cluster_key" "kubernetes_key" "kubernetes_audience" "issuers" "roles" "local_access" "plain_tokens" -}}
{{- range $given, $value := $.Values.config -}}
{{- if eq (include "balsa.variable" $given) (include "balsa.variable" $setting) -}}
{{- fail (printf "config.%s cannot be set: use the values under security" $given) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- range .Values.extraEnv -}}
{{- if eq .name "BALSA_ALLOW_ANONYMOUS" -}}
{{- fail "extraEnv cannot have BALSA_ALLOW_ANONYMOUS: set security.allowAnonymous instead" -}}
{{- end -}}
{{- end -}}

{{- include "balsa.checkBackup" . -}}

{{- $metrics := .Values.metrics -}}
{{- $texts := dict "podAnnotations" .Values.podAnnotations "podLabels" .Values.podLabels "commonLabels" .Values.commonLabels "commonAnnotations" .Values.commonAnnotations "persistence.annotations" .Values.persistence.annotations "service.labels" .Values.service.labels "nodeSelector" .Values.nodeSelector "service.annotations" .Values.service.annotations "serviceAccount.annotations" .Values.serviceAccount.annotations "metrics.serviceMonitor.labels" $metrics.serviceMonitor.labels "metrics.prometheusRule.labels" $metrics.prometheusRule.labels "metrics.dashboard.labels" $metrics.dashboard.labels -}}
{{- range $name, $table := $texts -}}
{{- range $key, $value := $table -}}
{{- if kindIs "map" $value -}}
{{- fail (printf "%s.%s is a table, and must be a text: with --set, write a dot within a name as \\." $name $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Helm deletes and recreates hooks, so as a hook, the Secret would lose the cluster key. */ -}}
{{- range $key, $_ := .Values.commonAnnotations -}}
{{- if regexMatch "^(balsa\\.kv/|meta\\.helm\\.sh/|helm\\.sh/hook)" $key -}}
{{- fail (printf "commonAnnotations has %s, which is reserved for the chart and Helm: remove it" $key) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* A whole number: name, value, least, and most if there is a limit. */}}
{{- define "balsa.checkNumber" -}}
{{- $text := include "balsa.text" (index . 1) -}}
{{- $least := index . 2 -}}
{{- $range := printf "of at least %d" $least -}}
{{- $most := 999999999 -}}
{{- if gt (len .) 3 -}}
{{- $most = index . 3 -}}
{{- $range = printf "from %d to %d" $least $most -}}
{{- end -}}
{{- if or (not (regexMatch "^[0-9]{1,9}$" $text)) (lt (int $text) $least) (gt (int $text) $most) -}}
{{- fail (printf "%s is %s: it must be a whole number %s" (index . 0) ($text | default "empty") $range) -}}
{{- end -}}
{{- end }}

{{/* An amount of memory or disk, as Kubernetes reads it: name, value. */}}
{{- define "balsa.checkBytes" -}}
{{- $text := include "balsa.text" (index . 1) -}}
{{- if not (regexMatch "^[0-9]+(\\.[0-9]+)?([eE][0-9]+|m|k|[MGTPE]|[KMGTPE]i)?$" $text) -}}
{{- fail (printf "%s is %s: write it as Kubernetes does, such as 10Gi or 10G" (index . 0) ($text | default "empty")) -}}
{{- end -}}
{{- if lt (include "balsa.bytes" $text | float64) 1048576.0 -}}
{{- fail (printf "%s is %s, which is less than a megabyte: is its unit missing, as in %sGi?" (index . 0) $text (regexFind "^[0-9.]+" $text)) -}}
{{- end -}}
{{- end }}

{{/* Rejects a new cluster whose Services would select another cluster's Pods. An existing one only gets a warning in the notes,
so that it can still be scaled down. */}}
{{- define "balsa.checkSelector" -}}
{{- $other := include "balsa.sameSelector" . -}}
{{- if and $other (eq (include "balsa.live" .) "{}") -}}
{{- fail (printf "the StatefulSet %s has the labels that this release would use, so requests would reach both clusters: choose another name for the release" $other) -}}
{{- end -}}
{{- end }}

{{/* Rejects values that leave open whether a cluster without authentication keeps serving its anonymous clients. Without access
to the StatefulSet, the first updated member stops instead. */}}
{{- define "balsa.checkAccess" -}}
{{- $security := .Values.security | default dict -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "balsa.fullname" .) -}}
{{- $mayBeOpen := eq (toString $security.closed) "false" -}}
{{- if $live -}}
  {{- $isClosed := hasKey (dig "metadata" "annotations" "balsa.kv/roles" "{}" $live | fromJson) "anonymous" -}}
  {{- range $live.spec.template.spec.containers }}{{ range .env -}}
    {{- if and (eq .name "BALSA_ALLOW_ANONYMOUS") (eq (toString .value) "false") }}{{ $isClosed = true }}{{ end -}}
  {{- end }}{{ end -}}
  {{- $mayBeOpen = or $mayBeOpen (not $isClosed) -}}
{{- end -}}
{{- $roles := include "balsa.roles" . | fromJson -}}
{{- if hasKey $roles "anonymous" }}{{ $mayBeOpen = regexMatch "\"can\":\\[[^]]*\"admin\"" (toJson $roles.anonymous) }}{{ end -}}
{{- if and $mayBeOpen (not (include "balsa.isOn" $security.allowAnonymous)) -}}
{{- fail "authentication may be disabled in this cluster, and that needs a decision. To require credentials, set security.closed=true; docs/operating/security.md says how to give clients theirs first. To let every client read and write all keys, set security.allowAnonymous=true" -}}
{{- end -}}
{{- end }}

{{/* Kubernetes lets nobody change the claims that a StatefulSet makes. */}}
{{- define "balsa.checkVolumes" -}}
{{- $live := include "balsa.live" . | fromJson -}}
{{- if $live.size -}}
{{- $size := include "balsa.text" .Values.persistence.size -}}
{{- if ne (include "balsa.bytes" $size) (include "balsa.bytes" $live.size) -}}
{{- fail (printf "persistence.size is %s, but the volumes were made with %s, and a StatefulSet cannot change that: keep %s, and see \"Larger volumes\" in docs/operating/kubernetes.md" $size $live.size $live.size) -}}
{{- end -}}
{{- $class := .Values.persistence.storageClass | default "" | trimAll "-" -}}
{{- if ne $class $live.storageClass -}}
{{- fail (printf "persistence.storageClass is \"%s\", but the volumes were made with \"%s\", and a StatefulSet cannot change that: keep it" $class $live.storageClass) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Rejects a change of persistence.annotations, because claim templates are immutable. The StatefulSet records the keys that
the chart has set, so that annotations from a post-renderer or a webhook do not count as removed. */}}
{{- define "balsa.checkClaimAnnotations" -}}
{{- $live := include "balsa.live" . | fromJson -}}
{{- if $live.size -}}
  {{- $wanted := include "balsa.texts" .Values.persistence.annotations | fromYaml -}}
  {{- $current := $live.claimAnnotations | default dict -}}
  {{- $recorded := $live.claimAnnotationKeys | default "" | splitList "," | compact -}}
  {{- range concat (keys $wanted) $recorded | sortAlpha -}}
    {{- if not (deepEqual (pick $wanted .) (pick $current .)) -}}
      {{- $delete := printf "kubectl -n %s delete statefulset %s --cascade=orphan" $.Release.Namespace (include "balsa.fullname" $) -}}
      {{- $sizes := printf "--set replicaCount=%s --set initialSize=%s" (include "balsa.replicas" $) (include "balsa.initialSize" $) -}}
      {{- fail (printf "persistence.annotations changes %s, but a StatefulSet's claim template is immutable: undo the change, or run `%s`, which keeps the Pods, and repeat this upgrade with `%s`. Existing claims change only with `kubectl annotate`" . $delete $sizes) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
