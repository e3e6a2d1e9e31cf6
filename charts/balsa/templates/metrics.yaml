{{- include "balsa.check" . }}
{{- $name := include "balsa.fullname" . }}
{{- with .Values.metrics.serviceMonitor }}
{{- if include "balsa.isOn" .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "balsa.labelsWith" (list $ .labels) | nindent 4 }}
  {{- include "balsa.annotations" $ }}
spec:
  # The headless Service: members that are not ready are the ones to look at. Two Services select the Pods; one is scraped.
  selector:
    matchLabels:
      {{- include "balsa.selector" $ | nindent 6 }}
    matchExpressions:
      - key: balsa.kv/scrape
        operator: In
        values: ["true"]
  endpoints:
    - port: client
      path: /metrics
      interval: {{ include "balsa.text" .interval }}{{ if regexMatch "^[0-9]+$" (include "balsa.text" .interval) }}s{{ end }}
---
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if include "balsa.isOn" .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "balsa.labelsWith" (list $ .labels) | nindent 4 }}
  {{- include "balsa.annotations" $ }}
spec:
  {{- $.Files.Get "files/alerts.yaml" | nindent 2 }}
---
{{- end }}
{{- end }}
{{- with .Values.metrics.dashboard }}
{{- if include "balsa.isOn" .enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "balsa.labelsWith" (list $ .labels) | nindent 4 }}
  {{- include "balsa.annotations" $ }}
data:
  balsa.json: |-
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
