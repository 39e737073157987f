apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "patroni.metadata" (dict "root" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "patroni.selector" . | nindent 6 }}
