{{/* Fails if the values would break the cluster or expose a password. */}}
{{- define "patroni.checkValues" -}}
{{- $name := include "patroni.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "The cluster's name %q also names Services and pods. Use at most 52 lower-case letters, digits and '-', and begin with a letter. Rename the release, or set fullnameOverride" $name) }}
{{- end }}
{{- range list "consul" "etcd" "etcd3" "raft" "zookeeper" }}
{{- if hasKey $.Values.config . }}
{{- fail (printf "config.%s would replace Kubernetes as the DCS, so no pod would get a role label. Remove it from the values" .) }}
{{- end }}
{{- end }}
{{- include "patroni.refuseSecrets" (dict "given" .Values.config "place" "config") }}
{{- include "patroni.refuseOverrides" (dict "fixed" (include "patroni.fixedConfig" . | fromYaml) "given" .Values.config "place" "config") }}
{{- include "patroni.refuseOwnLabels" . }}
{{- include "patroni.refuseOtherName" . }}
{{- include "patroni.refuseOtherKind" . }}
{{- include "patroni.refuseOtherVolumes" . }}
{{- include "patroni.refuseSuddenTls" . }}
{{- if and (not .Values.members) (eq ((.Values.persistentVolumeClaimRetentionPolicy).whenScaled | toString) "Delete") }}
{{- fail "members=0 would delete all volumes. Set persistentVolumeClaimRetentionPolicy.whenScaled=Retain in an earlier upgrade" }}
{{- end }}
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

{{/* Fails if the mapping `given` has a password that belongs in passwordSecret or in a variable. */}}
{{- define "patroni.refuseSecrets" -}}
{{- range $key, $value := .given }}
{{- $place := printf "%s.%s" $.place $key }}
{{- if kindIs "map" $value }}
{{- include "patroni.refuseSecrets" (dict "given" $value "place" $place) }}
{{- else if and $value (has $key (list "password" "sslpassword" "keyfile_password")) }}
{{- fail (printf "%s would be readable in the values of the release. Remove it, and use passwordSecret, or extraEnv with a secretKeyRef" $place) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if a label would replace one by which the members and the Services select objects. */}}
{{- define "patroni.refuseOwnLabels" -}}
{{- range $place := list "commonLabels" "podLabels" }}
{{- range list "application" "cluster-name" "role" "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- if hasKey (get $.Values $place | default dict) . }}
{{- fail (printf "%s has the label %s, which the chart or the daemon sets. Give it another name" $place .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Fails if an upgrade would replace the release's StatefulSet with one of another name. The annotation tells the clusters
of a parent chart apart. The chart of release 1.1.0 did not set it, and allowed only one cluster in a release.
*/}}
{{- define "patroni.refuseOtherName" -}}
{{- if .Release.IsUpgrade }}
{{- $labels := include "patroni.labels" . | fromYaml }}
{{- $names := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $own := deepEqual $labels (pick (.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance") }}
{{- if and $own (eq (dig "metadata" "annotations" "patroni-clone/chart" $.Chart.Name .) $.Chart.Name) }}
{{- $names = append $names .metadata.name }}
{{- end }}
{{- end }}
{{- if and $names (not (has (include "patroni.name" .) $names)) }}
{{- fail (printf "The cluster %s cannot be renamed, because Helm would delete its pods and create an empty cluster. Set fullnameOverride=%s. To add a second cluster, first upgrade without it" (first $names) (first $names)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if the namespace has this cluster only in the other kind of object, where the members would not find it. */}}
{{- define "patroni.refuseOtherKind" -}}
{{- $cluster := include "patroni.name" . }}
{{- $name := printf "%s-config" $cluster }}
{{- $other := dict }}
{{- if .Values.useEndpoints }}
{{- $other = lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- else if lookup "v1" "Service" .Release.Namespace $name }}{{/* Each request for Endpoints prints a deprecation warning. */}}
{{- $other = lookup "v1" "Endpoints" .Release.Namespace $name }}
{{- end }}
{{- if hasKey (dig "metadata" "annotations" dict $other) "initialize" }}
{{- $own := lookup "v1" (ternary "Endpoints" "ConfigMap" .Values.useEndpoints) .Release.Namespace $name }}
{{- if not (hasKey (dig "metadata" "annotations" dict $own) "initialize") }}
{{- fail (printf "useEndpoints cannot be changed, because the cluster %s is stored in %s/%s. Set useEndpoints=%t, or remove that cluster first" $cluster $other.kind $name (not .Values.useEndpoints)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if the new pods would require TLS from pods that do not offer it. */}}
{{- define "patroni.refuseSuddenTls" -}}
{{- if and (eq (include "patroni.installedTlsMode" .) "disable") (eq (include "patroni.tlsMode" .) "require") (include "patroni.mountsTls" .) }}
{{- fail "The running pods do not use TLS, so new pods that require it could not reach them. Set tls.mode=prefer, wait until all pods are replaced, and then set tls.mode=require" }}
{{- end }}
{{- end }}

{{/* Fails before Helm changes the members' configuration for a volume that Kubernetes would then refuse to add. */}}
{{- define "patroni.refuseOtherVolumes" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "patroni.name" .) }}
{{- $present := false }}
{{- range .spec.volumeClaimTemplates }}
{{- $present = or $present (eq .metadata.name "wal") }}
{{- end }}
{{- if ne $present (not (empty ($.Values.walStorage).enabled)) }}
{{- fail (printf "walStorage.enabled cannot be changed for an existing cluster. Set walStorage.enabled=%t" $present) }}
{{- end }}
{{- end }}
{{- end }}
