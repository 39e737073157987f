apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "patroni.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "patroni.labels" . | nindent 4 }}
rules:
  # Only patronictl remove uses deletecollection.
  - apiGroups: [""]
    resources: [{{ ternary "endpoints" "configmaps" .Values.useEndpoints }}]
    verbs: [create, get, list, patch, watch, deletecollection]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, patch, watch]
  {{- if .Values.useEndpoints }}
  # Only patronictl doctor uses get.
  - apiGroups: [""]
    resources: [services]
    verbs: [create, get]
  {{- end }}
  # The daemon reports promotions and demotions as events. It also works without this right.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "patroni.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ .Release.Name | quote }}
