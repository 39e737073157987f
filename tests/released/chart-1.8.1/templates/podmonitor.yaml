{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "patroni.metadata" (dict "root" . "given" .Values.podMonitor) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "patroni.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: restapi
      path: /metrics
      scheme: {{ include "patroni.scheme" . | lower }}
      {{- with .Values.podMonitor.tlsConfig }}
      tlsConfig: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
