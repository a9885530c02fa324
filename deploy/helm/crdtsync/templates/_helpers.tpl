{{/* The StatefulSet's name. Pods, and so nodes, are named NAME-0, NAME-1 and so on. */}}
{{- define "crdtsync.name" -}}
{{- $name := ternary .Release.Name (printf "%s-crdtsync" .Release.Name) (contains "crdtsync" .Release.Name) -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "The name %s is longer than the 52 characters that a StatefulSet allows. Use a shorter release name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The headless Service's DNS name, which resolves to every pod. */}}
{{- define "crdtsync.peers" -}}
{{ include "crdtsync.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* Not empty if the hub keeps its leases in Kubernetes. */}}
{{- define "crdtsync.leases" -}}
{{- if or .Values.hub.leases (regexMatch `(?m)^[^#\n]*coordination\s*=\s*["']kubernetes["']` (.Values.hub.file | default "")) }}true{{ end -}}
{{- end -}}

{{- define "crdtsync.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "crdtsync.name" .)) }}
{{- end -}}

{{- define "crdtsync.selector" -}}
app.kubernetes.io/name: crdtsync
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "crdtsync.labels" -}}
{{ include "crdtsync.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}
