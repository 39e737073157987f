{{- /*
Creates the CA and the members' certificate once. The Secret is a hook, so no upgrade, rollback or uninstallation
changes it. Without a connection, as in helm template, the chart cannot know whether the Secret exists, and so creates
none. Only then does the lookup of a list return nothing.
*/}}
{{- $name := include "patroni.name" . }}
{{- $secret := include "patroni.tlsSecret" . }}
{{- $namespace := .Release.Namespace }}
{{- if and (include "patroni.mountsTls" .) (not (.Values.tls).secret) (lookup "apps/v1" "StatefulSet" $namespace "") }}
{{- if not (lookup "v1" "Secret" $namespace $secret) }}
{{- if has (include "patroni.installedTlsMode" .) (list "prefer" "require") }}
{{- fail (printf "The cluster uses TLS, but the Secret %s does not exist, and the running pods would not trust a new CA. Restore that Secret, or name the cluster's Secret in tls.secret" $secret) }}
{{- end }}
{{- $hosts := list "localhost" }}
{{- range list $name (print $name "-replicas") (print "*." $name "-pods") }}
{{- $hosts = concat $hosts (list . (print . "." $namespace) (print . "." $namespace ".svc") (print . "." $namespace ".svc.cluster.local")) }}
{{- end }}
{{- $ca := genCA (print $name " CA") 3650 }}
{{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts 3650 $ca }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret | quote }}
  {{- with .Values.commonLabels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
  annotations: {{- merge (dict "helm.sh/hook" "pre-install,pre-upgrade") (.Values.commonAnnotations | default dict) | toYaml | nindent 4 }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
