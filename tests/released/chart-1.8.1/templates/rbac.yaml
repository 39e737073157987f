apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "patroni.metadata" (dict "root" . "given" .Values.serviceAccount) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "patroni.metadata" (dict "root" .) | nindent 2 }}
rules:
  # Only patronictl remove uses deletecollection.
  - apiGroups: [""]
    resources: [{{ ternary "endpoints" "configmaps" .Values.useEndpoints }}]
    verbs: [create, get, list, patch, watch, deletecollection]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, patch, watch]
  # The leader replaces the outdated pods.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ include "patroni.name" . | quote }}]
    verbs: [get]
  {{- if .Values.members }}{{/* An empty list of names would mean all pods. */}}
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      {{- range until (int .Values.members) }}
      - {{ include "patroni.name" $ }}-{{ . }}
      {{- end }}
    verbs: [delete]
  {{- end }}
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
  {{- include "patroni.metadata" (dict "root" .) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "patroni.name" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "patroni.name" . | quote }}
