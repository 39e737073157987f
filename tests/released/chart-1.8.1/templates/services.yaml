# The primary.
apiVersion: v1
kind: Service
metadata:
  {{- include "patroni.metadata" (dict "root" . "given" .Values.service) | nindent 2 }}
spec:
  {{- if not .Values.useEndpoints }}{{/* Otherwise the leader writes its address to the Endpoints of this name. */}}
  selector: {{- include "patroni.selector" . | nindent 4 }}
    role: primary
  {{- end }}
  {{- include "patroni.exposure" .Values.service | nindent 2 }}
---
# The standbys that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "patroni.metadata" (dict "root" . "suffix" "-replicas" "given" .Values.replicaService) | nindent 2 }}
spec:
  selector: {{- include "patroni.selector" . | nindent 4 }}
    role: replica
  {{- include "patroni.exposure" .Values.replicaService | nindent 2 }}
---
# A DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  {{- include "patroni.metadata" (dict "root" . "suffix" "-pods") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "patroni.selector" . | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432}
    - {name: restapi, port: 8008}
