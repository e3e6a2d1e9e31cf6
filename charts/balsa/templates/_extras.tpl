{{/* Checks of extraVolumes, extraVolumeMounts and sidecars. The API server may accept a StatefulSet whose Pods are invalid, and
the rollout would then delete a member's Pod that it cannot recreate. Values kept from an older chart have none of these keys. */}}

{{- define "balsa.checkExtras" -}}
{{- $spec := include "balsa.podSpec" . | fromYaml -}}
{{- if $spec.Error }}{{ fail (printf "the values do not give a valid Pod: %s" $spec.Error) }}{{ end -}}
{{- include "balsa.checkExtraVolumes" . -}}
{{- include "balsa.checkSidecars" (list . (first $spec.containers)) -}}
{{- include "balsa.checkMounts" (list . $spec) -}}
{{- end }}

{{/* Rejects colliding volume names. The chart's are reserved even while unused, because the kubectl plugin recognizes them. */}}
{{- define "balsa.checkExtraVolumes" -}}
{{- $names := list -}}
{{- range .Values.extraVolumes -}}
  {{- if has .name (list "data" "tls" "backups" "backup-key" "backup-ca") -}}
    {{- fail (printf "extraVolumes has the name %s, which is reserved for a volume of the chart: choose another name" .name) -}}
  {{- else if has .name $names -}}
    {{- fail (printf "extraVolumes has the name %s twice: rename one volume" .name) -}}
  {{- end -}}
  {{- $names = append $names .name -}}
{{- end -}}
{{- end }}

{{/* Rejects sidecars that collide with the node or with each other. Arguments: the root context, the node's container. */}}
{{- define "balsa.checkSidecars" -}}
{{- $values := (first .).Values -}}
{{- $node := last . -}}
{{- $names := list $node.name -}}
{{- range $sidecar := $values.sidecars -}}
  {{- if has .name $names -}}
    {{- fail (printf "sidecars has the name %s, which another container of the Pod has: choose another name" .name) -}}
  {{- end -}}
  {{- $names = append $names .name -}}

  {{- if .restartPolicy -}}
    {{- fail (printf "the sidecar %s has a restartPolicy, but sidecars are ordinary containers that always restart: remove it" .name) -}}
  {{- end -}}

  {{- if eq .name (get ($values.podAnnotations | default dict) "kubectl.kubernetes.io/default-container" | toString) -}}
    {{- fail (printf "podAnnotations makes the sidecar %s the default container, but the commands that Balsa prints must reach the node: remove that annotation, and use `kubectl -c %s`" .name .name) -}}
  {{- end -}}

  {{- range $port := .ports -}}
    {{- range $node.ports -}}
      {{- if or (eq .name (toString $port.name)) (eq (int .containerPort) (int $port.containerPort)) -}}
        {{- fail (printf "the sidecar %s has the name or the number of the node's port %s (%d): choose another" $sidecar.name .name (int .containerPort)) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Rejects mounts of unknown volumes, and mounts that hide files from a container. Arguments: the root context, the Pod spec. */}}
{{- define "balsa.checkMounts" -}}
{{- $extraMounts := (first .).Values.extraVolumeMounts | default list -}}
{{- $spec := last . -}}
{{- $volumes := list "data" -}}
{{- range $spec.volumes }}{{ $volumes = append $volumes .name }}{{ end -}}

{{- $nodeMounts := (first $spec.containers).volumeMounts -}}
{{- range $own := slice $nodeMounts 0 (sub (len $nodeMounts) (len $extraMounts) | int) -}}
  {{- range $extraMounts -}}
    {{- if hasPrefix (print $own.mountPath "/") (print (print "/" .mountPath | clean) "/") -}}
      {{- fail (printf "extraVolumeMounts has the path %s, which would hide files of the volume %s: choose a path outside %s" .mountPath $own.name $own.mountPath) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- range $extraMounts -}}
  {{- if has (print "/" .mountPath | clean) (list "/" "/balsa" "/balsa-node" "/balsa-deploy") -}}
    {{- fail (printf "extraVolumeMounts has the path %s, which would hide a program of the image: choose another path" .mountPath) -}}
  {{- end -}}
{{- end -}}

{{- range $spec.containers -}}
  {{- $owner := eq .name "balsa" | ternary "extraVolumeMounts" (print "the sidecar " .name) -}}
  {{- $paths := list -}}
  {{- range .volumeMounts -}}
    {{- if not (has .name $volumes) -}}
      {{- fail (printf "%s mounts the volume %s, which the Pod does not have: add it to extraVolumes" $owner .name) -}}
    {{- else if has (clean .mountPath) $paths -}}
      {{- fail (printf "%s has the path %s twice: choose another path for one mount" $owner .mountPath) -}}
    {{- end -}}
    {{- $paths = append $paths (clean .mountPath) -}}
  {{- end -}}
{{- end -}}
{{- end }}
