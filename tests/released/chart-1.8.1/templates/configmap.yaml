{{- $secret := include "patroni.hasSecret" .Values.config -}}
apiVersion: v1
kind: {{ if $secret }}Secret{{ else }}ConfigMap{{ end }}
metadata:
  {{- include "patroni.metadata" (dict "root" . "suffix" "-patroni") | nindent 2 }}
data:
  {{- if $secret }}
  patroni.yml: {{ include "patroni.config" . | b64enc }}
  {{- else }}
  patroni.yml: | {{- include "patroni.config" . | nindent 4 }}
  {{- end }}
