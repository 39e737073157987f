{{/* The name of the cluster (its scope), and of its objects. */}}
{{- define "patroni.name" -}}
{{- .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{- define "patroni.passwordSecret" -}}
{{- .Values.passwordSecret | default (printf "%s-passwords" (include "patroni.name" .)) }}
{{- end }}

{{/* The labels of the chart's objects. They must not match the members' selector, or `patronictl remove` would delete them. */}}
{{- define "patroni.labels" -}}
app.kubernetes.io/name: patroni-clone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels by which the members find each other. */}}
{{- define "patroni.selector" -}}
application: patroni
cluster-name: {{ include "patroni.name" . | quote }}
{{- end }}

{{/* The metadata of an object. `suffix` extends its name, and `given` may have further labels and annotations. */}}
{{- define "patroni.metadata" -}}
{{- $values := .root.Values -}}
name: {{ print (include "patroni.name" .root) (.suffix | default "") | quote }}
labels: {{- merge (include "patroni.labels" .root | fromYaml) ((.given).labels | default dict) ($values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict ((.given).annotations | default dict) ($values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The part of a Service for clients that the values determine. */}}
{{- define "patroni.exposure" -}}
{{- $given := . | default dict -}}
ports:
  - name: postgresql
    port: 5432
    {{- with $given.nodePort }}
    nodePort: {{ . }}
    {{- end }}
{{- range $key := list "type" "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
{{- with get $given $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
