{{/* The labels of the chart's objects. They must not match the members' selector, or `patronictl remove` would delete them. */}}
{{- define "patroni.labels" -}}
app.kubernetes.io/name: patroni-clone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels by which the members find each other. */}}
{{- define "patroni.selector" -}}
application: patroni
cluster-name: {{ .Release.Name | quote }}
{{- end }}

{{/* The settings that must agree with the chart's objects. */}}
{{- define "patroni.fixedConfig" -}}
scope: {{ .Release.Name | quote }}
kubernetes:
  labels:
    application: patroni
  scope_label: cluster-name
  role_label: role
  leader_label_value: primary
  standby_leader_label_value: primary
  follower_label_value: replica
  use_endpoints: {{ .Values.useEndpoints }}
  ports:
    - {name: postgresql, port: 5432}
restapi:
  listen: 0.0.0.0:8008
  authentication: {username: patroni, password_file: /etc/patroni-passwords/restapi}
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data
  pgpass: /tmp/pgpass
  authentication:
    superuser: {username: postgres, password_file: /etc/patroni-passwords/superuser}
    replication: {username: replicator, password_file: /etc/patroni-passwords/replication}
{{- end }}

{{/* Fails if the mapping `given` contradicts the mapping `fixed`. */}}
{{- define "patroni.refuseOverrides" -}}
{{- range $key, $value := .fixed }}
{{- if hasKey $.given $key }}
{{- $place := printf "%s.%s" $.place $key }}
{{- if and (kindIs "map" $value) (kindIs "map" (get $.given $key)) (ne $key "labels") }}
{{- include "patroni.refuseOverrides" (dict "fixed" $value "given" (get $.given $key) "place" $place) }}
{{- else if ne (toJson $value) (toJson (get $.given $key)) }}
{{- fail (printf "%s must agree with the chart's objects, so the chart sets it. Remove it from the values" $place) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "patroni.config" -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" .Release.Name) }}
{{- fail "The name of the release also names Services and pods. Use at most 52 lower-case letters, digits and '-', and begin with a letter" }}
{{- end }}
{{- $fixed := include "patroni.fixedConfig" . | fromYaml }}
{{- include "patroni.refuseOverrides" (dict "fixed" $fixed "given" .Values.config "place" "config") }}
{{- mergeOverwrite (deepCopy .Values.config) $fixed | toYaml }}
{{- end }}
