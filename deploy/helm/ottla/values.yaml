# docs/deployment.md explains these values.

image:
  repository: ottla
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # names

fullnameOverride: ""
clusterDomain: cluster.local

# The number of brokers. A pod's ordinal is its node id. Lowering it needs a decommission first.
replicas: 3
# How many of the first pods are also controllers: 1, 3 or 5. It cannot change after the installation.
controllers: 3

# Broker settings by Kafka's keys. They override the chart's.
config: {}
#  num.partitions: 6
#  log.retention.hours: 72

# An upgrade that would stop a ready broker while another one is down fails.
upgrade:
  # Override: restart the brokers anyway, which can cost the quorum. Set it for one upgrade only.
  force: false
  # Accept the upgrade instead of failing, and let its rollout wait. It needs `admissionPolicy`.
  wait: false
  # Let the API server pause rollouts and reject a lower `replicas`. Without it, only `helm upgrade` checks, at its
  # start. The policies are cluster-wide objects.
  admissionPolicy: true

persistence:
  size: 20Gi
  storageClass: "" # the cluster's default

auth:
  # SCRAM-SHA-512 and ACLs on all listeners. The user `admin` is a super user.
  enabled: true
  # A secret with the keys `admin-password`, `node-password`, and for those services `registry-password` and
  # `connect-password`. Without it, the chart generates one. `helm template` and Argo CD can do that only once.
  existingSecret: ""

tls:
  # A secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. It enables TLS on all listeners and services.
  existingSecret: ""

rack:
  # Where broker.rack comes from. podLabel: Kubernetes 1.35 and later copy the node's zone to the pod. node: an init
  # container reads the node's label, for which the chart creates a ClusterRole. auto: the first where it works. none.
  source: auto
  label: topology.kubernetes.io/zone

# A listener and one service per broker for clients outside Kubernetes.
external:
  enabled: false
  type: LoadBalancer # or NodePort
  # The advertised host is the pod's entry in `hosts`, or else POD.DOMAIN, or else, for NodePort, its node's address.
  hosts: []
  domain: ""
  port: 9095 # of the load balancers
  firstNodePort: 30092 # plus the pod's ordinal
  annotations: {}
  loadBalancerSourceRanges: []
  # Allow external access without `auth` or without `tls`.
  insecure: false

# Object storage for tiered topics.
bucket:
  url: "" # s3://bucket/prefix, gs://... or az://...
  # A secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL, ...
  existingSecret: ""

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# Only brokers may reach the controller and inter-broker ports.
networkPolicy:
  enabled: true

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Of the brokers, and by default of Connect.
serviceAccount:
  annotations: {} # for a cloud's workload identity

# How long a restarted broker must be ready before the next one stops. Clients need that time to reconnect to it.
minReadySeconds: 10
terminationGracePeriodSeconds: 120
resources:
  requests: {cpu: 250m, memory: 512Mi}
# These three apply only to the brokers. Each service has the same values.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# By default, brokers are spread over zones and over nodes where that is possible.
topologySpreadConstraints: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# The cluster's users log in to the services below, over HTTPS. `insecure` removes the login. `config` has further
# lines for a service's properties file. `tlsSecret` has the keys of `tls.existingSecret`, which is its default.
# Without either, the chart generates certificates for the registry and Connect.
registry:
  enabled: false
  replicas: 1
  insecure: false
  tlsSecret: ""
  config: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 50m, memory: 192Mi}

connect:
  enabled: false
  replicas: 1
  # With annotations here, or with `bucket.url`, Connect has a separate service account.
  serviceAccount:
    annotations: {}
  insecure: false
  tlsSecret: ""
  config: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Without a certificate, `publicUrl` or `insecure`, the console listens only on loopback, for `kubectl port-forward`.
console:
  enabled: false
  publicUrl: "" # https://console.example.org, of an ingress that terminates TLS
  insecure: false # allows logins without HTTPS
  tlsSecret: ""
  config: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
