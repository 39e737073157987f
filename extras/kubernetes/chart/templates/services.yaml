# The primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "patroni.labels" . | nindent 4 }}
spec:
  {{- if not .Values.useEndpoints }}{{/* Otherwise the leader writes its address to the Endpoints of this name. */}}
  selector: {{- include "patroni.selector" . | nindent 4 }}
    role: primary
  {{- end }}
  ports:
    - {name: postgresql, port: 5432}
---
# The standbys that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-replicas
  labels: {{- include "patroni.labels" . | nindent 4 }}
spec:
  selector: {{- include "patroni.selector" . | nindent 4 }}
    role: replica
  ports:
    - {name: postgresql, port: 5432}
---
# A DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
  labels: {{- include "patroni.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "patroni.selector" . | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432}
    - {name: restapi, port: 8008}
