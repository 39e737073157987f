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

{{/* Fails if the mapping `given` contains a secret at any depth. */}}
{{- define "patroni.refuseSecrets" -}}
{{- range $key, $value := .given }}
{{- $place := printf "%s.%s" $.place $key }}
{{- if kindIs "map" $value }}
{{- include "patroni.refuseSecrets" (dict "given" $value "place" $place) }}
{{- else if and $value (has $key (list "password" "sslpassword" "keyfile_password")) }}
{{- fail (printf "%s would be readable in a ConfigMap. Remove it from the values, and use passwordSecret, or extraEnv with a secretKeyRef" $place) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if the namespace has this cluster only in the other kind of object, where the members would not find it. */}}
{{- define "patroni.refuseOtherKind" -}}
{{- $name := printf "%s-config" .Release.Name }}
{{- $other := dict }}
{{- if .Values.useEndpoints }}
{{- $other = lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- else if lookup "v1" "Service" .Release.Namespace $name }}{{/* Each request for Endpoints prints a deprecation warning. */}}
{{- $other = lookup "v1" "Endpoints" .Release.Namespace $name }}
{{- end }}
{{- if hasKey (dig "metadata" "annotations" dict $other) "initialize" }}
{{- $own := lookup "v1" (ternary "Endpoints" "ConfigMap" .Values.useEndpoints) .Release.Namespace $name }}
{{- if not (hasKey (dig "metadata" "annotations" dict $own) "initialize") }}
{{- fail (printf "useEndpoints cannot be changed, because the cluster %s is stored in %s/%s. Set useEndpoints=%t, or remove that cluster first" .Release.Name $other.kind $name (not .Values.useEndpoints)) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "patroni.config" -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" .Release.Name) }}
{{- fail "The name of the release also names Services and pods. Use at most 52 lower-case letters, digits and '-', and begin with a letter" }}
{{- end }}
{{- range list "consul" "etcd" "etcd3" "raft" "zookeeper" }}
{{- if hasKey $.Values.config . }}
{{- fail (printf "config.%s would replace Kubernetes as the DCS, so no pod would get a role label. Remove it from the values" .) }}
{{- end }}
{{- end }}
{{- include "patroni.refuseSecrets" (dict "given" .Values.config "place" "config") }}
{{- include "patroni.refuseOtherKind" . }}
{{- $fixed := include "patroni.fixedConfig" . | fromYaml }}
{{- include "patroni.refuseOverrides" (dict "fixed" $fixed "given" .Values.config "place" "config") }}
{{- mergeOverwrite (deepCopy .Values.config) $fixed | toYaml }}
{{- end }}
