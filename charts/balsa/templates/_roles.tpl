{{/* The declared RBAC roles. The leader follows an annotation of the StatefulSet, so a change of roles restarts nothing. */}}

{{/* All roles, as JSON. With authentication, the failover test needs one. Values kept from 0.1.0 have no `security`. */}}
{{- define "balsa.roles" -}}
{{- $roles := deepCopy ((.Values.security).roles | default dict) -}}
{{- if include "balsa.isClosed" . -}}
{{- $account := printf "kubernetes:%s/%s-failover" .Release.Namespace (include "balsa.fullname" .) -}}
{{- $allow := dict "prefix" "failover-test/" "can" (list "read" "write") -}}
{{- $roles = merge $roles (dict "anonymous" dict "failover-test" (dict "allow" (list $allow) "members" (list $account))) -}}
{{- end -}}
{{ toJson $roles }}
{{- end }}

{{/* "true" if the image reads the annotation, as versions from 0.5.0 do. If the tag is no version, that is assumed once the
image changes. */}}
{{- define "balsa.followsRoles" -}}
{{- $image := include "balsa.image" . -}}
{{- $version := regexFind ":v?[0-9]+\\.[0-9]+\\.[0-9]+([-.@][^/]*)?$" $image | regexFind "[0-9]+\\.[0-9]+\\.[0-9]+" -}}
{{- $live := include "balsa.live" . | fromJson -}}
{{- if $version -}}
{{- if semverCompare ">=0.5.0" $version }}true{{ end -}}
{{- else if or $live.followsRoles (ne $image ($live.image | default "")) -}}
true
{{- end -}}
{{- end }}

{{/* The value of BALSA_ROLES. A node that reads the annotation only has to know at startup whether it needs a cluster key, and
whether a new cluster requires authentication. */}}
{{- define "balsa.rolesVariable" -}}
{{- with include "balsa.roles" . | fromJson -}}
{{- if not (include "balsa.followsRoles" $) -}}
{{ include "balsa.roles" $ }}
{{- else -}}
{{ hasKey . "anonymous" | ternary (dict "anonymous" dict) dict | toJson }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* "true" if extraEnv declares the roles, which the annotation would override. */}}
{{- define "balsa.hasOwnRoles" -}}
{{- range .Values.extraEnv }}{{ if eq .name "BALSA_ROLES" }}true{{ end }}{{ end -}}
{{- end }}
