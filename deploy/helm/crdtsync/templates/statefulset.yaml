{{- $name := include "crdtsync.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "crdtsync.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready until all have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "crdtsync.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "crdtsync.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ list .Values.config .Values.hub | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: {{ include "crdtsync.leases" . | default "false" }}
      {{- if and (include "crdtsync.leases" .) (not .Values.serviceAccountName) }}
      serviceAccountName: {{ $name }}
      {{- end }}
      # A Service named crdtsync would add variables such as CRDTSYNC_PORT, which look like settings.
      enableServiceLinks: false
      # Longer than stop_timeout.
      terminationGracePeriodSeconds: 40
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "crdtsync.selector" $ | nindent 14 }}
        {{- end }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: crdtsync
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - start
            - /var/lib/crdtsync/data
            - --config=/etc/crdtsync/config/node.toml
            {{- if .Values.hub.file }}
            - --hub=/etc/crdtsync/config/hub.toml
            {{- if gt (int .Values.hub.workers) 1 }}
            - --workers={{ .Values.hub.workers }}
            {{- end }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CRDTSYNC_NAME, value: "$(POD_NAME)"}
            - {name: CRDTSYNC_LISTEN, value: "{{ .Values.bindAddress }}:7400"}
            - {name: CRDTSYNC_SERVE, value: "{{ .Values.bindAddress }}:7410"}
            - {name: CRDTSYNC_HTTP, value: "{{ .Values.bindAddress }}:7420"}
            {{- if .Values.service.redis }}
            - {name: CRDTSYNC_REDIS, value: "{{ .Values.bindAddress }}:6379"}
            {{- end }}
            - {name: CRDTSYNC_ADVERTISE, value: "$(POD_NAME).{{ include "crdtsync.peers" . }}:7400"}
            - {name: CRDTSYNC_JOIN, value: "{{ include "crdtsync.peers" . }}:7400"}
            - {name: CRDTSYNC_BOOTSTRAP_EXPECT, value: "{{ .Values.replicas }}"}
            {{- if .Values.tls.enabled }}
            - {name: CRDTSYNC_TLS_CA, value: /etc/crdtsync/tls/ca.crt}
            - {name: CRDTSYNC_TLS_CERT, value: "/etc/crdtsync/tls/$(POD_NAME).crt"}
            - {name: CRDTSYNC_TLS_KEY, value: "/etc/crdtsync/tls/$(POD_NAME).key"}
            {{- else }}
            - {name: CRDTSYNC_INSECURE, value: "true"}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.hub.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: peers, containerPort: 7400}
            - {name: clients, containerPort: 7410}
            - {name: web, containerPort: 7420}
            {{- if .Values.service.redis }}
            - {name: redis, containerPort: 6379}
            {{- end }}
          # /livez passes while a node waits for its peers or copies their state, so neither has a time limit.
          startupProbe:
            httpGet: {path: /livez, port: web, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: web, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: web, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/crdtsync}
            - {name: config, mountPath: /etc/crdtsync/config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/crdtsync/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: tmp, emptyDir: {}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "crdtsync.tlsSecret" . | quote }}
            defaultMode: 288  # 0440
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
