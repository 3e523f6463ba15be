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

# With a URL, the store is a cache that evicts files (allkeys-lru), and keeps the contents of most of them in S3.
bucket:
  # s3://BUCKET/PREFIX
  url: ""
  # Required: the limit for the whole cache, such as 200gb.
  maxSize: ""
  # Required: a Secret whose key `credentials` has the format of ~/.aws/credentials. The nodes follow its changes.
  existingSecret: ""
  # Verifies the S3 server with the key ca.crt of that Secret.
  privateCa: false
  # Required: the S3 server, as https://HOST[:PORT].
  endpoint: ""
  # Empty selects the default of the setting s3-region or s3-addressing in kvcored.conf(5).
  region: ""
  addressing: ""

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
  # Claims that each have their own directory, claims/NAMESPACE/NAME, and an enforced size. The namespaces must exist.
  # A size is a whole number with Mi, Gi, Ti, M, G or T. For example: [{namespace: ci, name: ccache, size: 500Mi}]
  claims: []
  # Instead of `claims`: the existing namespaces that get a claim for the whole store, and so share all files.
  # If both are empty, the release's namespace gets such a claim.
  namespaces: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]
  # Protects the mount from eviction, and stops it after the applications when a host shuts down.
  priorityClassName: system-node-critical
