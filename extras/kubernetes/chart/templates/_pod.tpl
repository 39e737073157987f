{{/* Is not empty if the leader replaces the pods. */}}
{{- define "patroni.leaderReplacesPods" -}}
{{- if eq (toString .Values.updateStrategy) "StandbysFirst" }}yes{{ end }}
{{- end }}

{{/* Keeps the members apart. Each key of the value affinity replaces the chart's. */}}
{{- define "patroni.affinity" -}}
{{- $members := dict "matchLabels" (include "patroni.selector" . | fromYaml) }}
{{- $node := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
{{- $zone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $members }}
{{- $preferred := list (dict "weight" 100 "podAffinityTerm" $node) (dict "weight" 100 "podAffinityTerm" $zone) }}
{{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" $preferred }}
{{- if eq .Values.antiAffinity "required" }}
{{- $_ := set $apart "requiredDuringSchedulingIgnoredDuringExecution" (list $node) }}
{{- end }}
{{- $affinity := dict "podAntiAffinity" $apart }}
{{- range $key, $value := .Values.affinity }}
{{- $_ := set $affinity $key $value }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{/*
A request for `path`. The kubelet has no client certificate, so a program in the container makes the request if one is
required. It gets the names of the files as an argument, because the mounted configuration changes before the pod does.
*/}}
{{- define "patroni.probe" -}}
{{- $scheme := include "patroni.scheme" .root }}
{{- $verify := include "patroni.restapi" (dict "root" .root "key" "verify_client") | lower }}
{{- if and (eq $scheme "HTTPS") (has $verify (list "required" "unknown")) }}
{{- $settings := dict }}
{{- $config := include "patroni.configWithTls" .root | fromYaml }}
{{- range $section := list "ctl" "restapi" }}
{{- range $key, $value := pick (get $config $section | default dict) "certfile" "keyfile" "keyfile_password_file" }}
{{- $_ := set $settings (printf "PATRONI_%s_%s" $section $key | upper) $value }}
{{- end }}
{{- end -}}
exec:
  command: {{ list "python3" "-I" "-c" (.root.Files.Get "files/probe.py") (printf "https://127.0.0.1:8008%s" .path) (toJson $settings) | toJson }}
{{- else -}}
httpGet: {path: {{ .path }}, port: restapi, scheme: {{ $scheme }}}
{{- end }}
{{- end }}

{{- define "patroni.claim" -}}
- metadata:
    name: {{ .name }}
  spec:
    accessModes: [ReadWriteOnce]
    {{- if kindIs "string" .storage.className }}
    storageClassName: {{ .storage.className | quote }}
    {{- end }}
    resources:
      requests: {storage: {{ .storage.size | quote }}}
{{- end }}
