# values.schema.json rejects any value that this file does not describe.

# Required: an image built from the Containerfile. Write it in one of two forms:
#   image: registry.example.org/kvfs:1
#   image: {registry: registry.example.org, repository: kvfs, tag: "1", digest: "", pullPolicy: IfNotPresent}
imagePullSecrets: []

# Objects are named RELEASE, or RELEASE-kvfs in a subchart. nameOverride makes that RELEASE-NAME, and fullnameOverride
# replaces it. The name cannot change after the installation.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# Encrypts all connections to the nodes. It cannot change after the installation.
tls: false
# A Secret to use instead of the generated one. It has the key `password`, and with TLS ca.crt, tls.crt and tls.key.
existingSecret: ""
# A separate Secret with ca.crt, tls.crt and tls.key, as cert-manager issues it. The other then needs only `password`.
existingTlsSecret: ""

# Creates a ResourceQuota that admits the pods of the priority classes system-*. GKE rejects them without one.
# With null, the chart creates it only on GKE.
priorityQuota: null

# server, redis and mount also take these values for their pods:
#   podLabels, podAnnotations, priorityClassName, serviceAccountName, extraEnv, extraVolumes, extraVolumeMounts
#   affinity                      replaces the nodes' preference for separate hosts
# Only server and redis take these:
#   topologySpreadConstraints     replaces the proxies' preference for separate hosts
#   podSecurityContext            merged into the default: user and group 7400, and the runtime's seccomp profile
#   securityContext               merged into the default: a read-only root, and no capabilities

server:
  # Further options of kvcored(8), such as --maxmemory-policy=allkeys-lru.
  args: []
  storage: 8Gi
  # Empty selects the default class.
  storageClass: ""
  # By default, maxmemory is two thirds of the memory limit.
  resources:
    requests: {cpu: 100m}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []

# Proxies behind the Service NAME-redis, at which Redis clients use port 6379 and the store's password.
redis:
  enabled: true
  replicas: 2
  # Further options of kvproxy(8), such as --timeout=5s.
  args: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []

mount:
  enabled: true
  # Options of kvfs(8). With umask=000, every user can write every file.
  options: umask=000
  # Empty keeps the installed image, which must stay available for new hosts.
  keeperImage: ""
  # The existing namespaces that get a claim for the mount. Empty selects the release's namespace.
  namespaces: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]
  # Protects the mount from eviction, and stops it after the applications when a host shuts down.
  priorityClassName: system-node-critical
