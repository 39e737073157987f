{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "patroni.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "patroni.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- range $port := list "postgresql" "restapi" }}
    - ports:
        - port: {{ $port }}
      from:
        - podSelector:
            matchLabels: {{- include "patroni.selector" $ | nindent 14 }}
        {{- with get $.Values.networkPolicy $port }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- end }}
{{- end }}
