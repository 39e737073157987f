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
      {{- $tls := .Values.podMonitor.tlsConfig }}
      {{- if and (not $tls) (eq (include "patroni.restapiTlsMode" .) "require") }}
      {{- $tls = dict "ca" (dict "secret" (dict "name" (include "patroni.tlsSecret" .) "key" "ca.crt")) "serverName" (include "patroni.name" .) }}
      {{- end }}
      {{- with $tls }}
      tlsConfig: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
