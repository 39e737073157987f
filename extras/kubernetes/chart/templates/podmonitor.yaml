{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- merge (include "patroni.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "patroni.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: restapi
      path: /metrics
      scheme: {{ if dig "restapi" "certfile" "" .Values.config }}https{{ else }}http{{ end }}
{{- end }}
