# docs/guide/deployment.md#kubernetes explains how to install and operate the chart.

# Build the image from deploy/Containerfile, and push it where your cluster can pull it.
image:
  repository: crdtsync
  tag: ""  # empty: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The first start waits for all of them. Before you lower it, let the last pods leave the cluster.
replicas: 3

tls:
  # false: plaintext without authentication, for anyone who can reach the pods.
  enabled: true
  # A Secret with ca.crt, and POD.crt and POD.key for each pod. Empty: NAME-tls.
  secretName: ""

# More settings, as the text of a TOML file: --set-file config=node.toml. The chart's own settings override them.
# Those are the nodes' names, their addresses, `join`, `bootstrap_expect` and TLS.
config: ""

hub:
  # The text of a hub file: --set-file hub.file=hub.toml. Empty: no hub.
  file: ""
  # Files beside it, by name: JSON Schemas and Python modules.
  files: {}
  # A Secret whose keys become environment variables, for ${NAME} in the hub file.
  secretName: ""
  # Processes in each pod that share the hub's partitions. Request a core for each in `resources`.
  workers: 1
  # Gives the pods a service account that may keep Leases. That happens by itself if the hub file has
  # coordination = "kubernetes"; set it where that value comes from a variable. The account's Role covers all Leases in
  # the namespace, so two releases in one namespace need different values of `name` in [hub.leases].
  leases: false

# These cannot be changed after installation. To enlarge the disks later, edit each volume claim.
persistence:
  size: 10Gi
  storageClassName: ""  # empty: the cluster's default. It must not be a network file system.

service:
  type: ClusterIP
  # true: the pods also serve Redis clients, on port 6379.
  redis: false
  annotations: {}
  # ClientIP or None. Empty: ClientIP, except for a LoadBalancer, since the default controller on AWS refuses that.
  # Sessions must be sticky, because only one node knows a console login, or a request id that the client library has
  # generated. So set ClientIP for a LoadBalancer, or on AWS use the load balancer's own sticky sessions.
  sessionAffinity: ""

# An existing ServiceAccount for the pods, such as one with an IAM role for SQS.
# Empty: the chart's own if the hub has leases, and otherwise the namespace's default.
serviceAccountName: ""

resources:
  requests: {cpu: 500m, memory: 1Gi}

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# For the Prometheus Operator.
monitoring:
  serviceMonitor:
    enabled: false
    interval: 10s
  # The text of a rule file: --set-file monitoring.rules=deploy/alerts.rules.yml. Empty: no PrometheusRule.
  # Set it in one release only.
  rules: ""
  # Labels by which your Prometheus selects both.
  labels: {}

clusterDomain: cluster.local
# IPv6 clusters need "[::]".
bindAddress: 0.0.0.0

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
