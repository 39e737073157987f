apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-patroni
  labels: {{- include "patroni.labels" . | nindent 4 }}
data:
  patroni.yml: | {{- include "patroni.config" . | nindent 4 }}
