{{/* Checks that keep an upgrade from taking the quorum. They use `lookup`, so they do nothing where the chart is rendered
without access to the cluster. Values kept from an older chart (--reuse-values) have no `upgrade`. */}}

{{/* "true" if a live Pod or Pod template differs from this release's template. Arguments: the root context, the object. */}}
{{- define "balsa.isOutdated" -}}
{{- $root := index . 0 -}}
{{- $object := index . 1 -}}
{{- $image := "" -}}
{{- range $object.spec.containers }}{{ if eq .name "balsa" }}{{ $image = .image }}{{ end }}{{ end -}}
{{- $hash := dig "metadata" "annotations" "balsa.kv/template-hash" "" $object -}}
{{- if or (ne $hash (include "balsa.templateHash" $root)) (ne $image (include "balsa.image" $root)) }}true{{ end -}}
{{- end }}

{{/* The rollout that this release starts, as JSON; `{}` if it starts none.
  down:     the names of the Pods that are missing, stopping or not ready
  conflict: a healthy Pod that would be restarted, and one that is down at that time
  isStuck:  whether no Pod is ready, so that the first updated Pod finds no quorum and the rollout never continues

Kubernetes replaces Pods from the highest ordinal down, and waits for each to be ready. It therefore waits for a Pod that is down
before it touches lower ordinals, but restarts higher ones regardless. */}}
{{- define "balsa.rollout" -}}
{{- $name := include "balsa.fullname" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $rollout := dict -}}
{{- /* The release also resets the partition with which `kubectl balsa upgrade` holds Pods back. */ -}}
{{- if and $set (or (include "balsa.isOutdated" (list . $set.spec.template)) (dig "spec" "updateStrategy" "rollingUpdate" "partition" 0 $set)) -}}
  {{- $down := list -}}
  {{- $size := min $set.spec.replicas (include "balsa.replicas" .) | int -}}
  {{- range $ordinal := until $size -}}
    {{- $podName := printf "%s-%d" $name $ordinal -}}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
    {{- $ready := false -}}
    {{- range dig "status" "conditions" list $pod -}}
      {{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = not $pod.metadata.deletionTimestamp }}{{ end -}}
    {{- end -}}
    {{- if not $ready -}}
      {{- $down = append $down $podName -}}
    {{- else if and $down (include "balsa.isOutdated" (list $ $pod)) -}}
      {{- $_ := set $rollout "conflict" (dict "healthy" $podName "down" (last $down)) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $rollout "down" $down -}}
  {{- $_ := set $rollout "isStuck" (and (gt $size 1) (eq (len $down) $size)) -}}
{{- end -}}
{{ toJson $rollout }}
{{- end }}

{{/* Rejects a change that would restart a healthy member while another is down. */}}
{{- define "balsa.checkAvailability" -}}
{{- if not (include "balsa.isOn" (.Values.upgrade).allowDegraded) -}}
{{- with (include "balsa.rollout" . | fromJson).conflict -}}
{{- fail (printf "this change would restart the healthy Pod %s while %s is down: bring that Pod back first (`kubectl balsa status` says why it is down), or set upgrade.allowDegraded=true and accept that writes may stop" .healthy .down) -}}
{{- end -}}
{{- end -}}
{{- end }}
