{{- $monitor := .Values.monitoring.serviceMonitor }}
{{- if $monitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "crdtsync.name" . }}
  labels:
    {{- include "crdtsync.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "crdtsync.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: web
      interval: {{ $monitor.interval }}
      # The alerts look for this job. A pod's name outlasts its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: crdtsync}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: node.crdtsync
        ca:
          secret: {name: {{ include "crdtsync.tlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
{{- with .Values.monitoring.rules }}
{{- $groups := (fromYaml .).groups | required "monitoring.rules has no rule groups. Pass the file's text: --set-file monitoring.rules=deploy/alerts.rules.yml" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "crdtsync.name" $ }}
  labels:
    {{- include "crdtsync.labels" $ | nindent 4 }}
    {{- with $.Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
