apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "crdtsync.name" . }}
  labels: {{- include "crdtsync.labels" . | nindent 4 }}
data:
  node.toml: {{ .Values.config | default "" | toJson }}
  {{- with .Values.hub.file }}
  hub.toml: {{ toJson . }}
  {{- end }}
  {{- range $name, $text := .Values.hub.files }}
  {{ quote $name }}: {{ toJson $text }}
  {{- end }}
