# The nodes of a new cluster. Before lowering it later, remove the nodes: docs/guides/cluster.md
replicas: 3

# The image of packaging/Dockerfile, in a registry of yours.
image: posthouse
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The administrator of a new cluster.
user: admin
# A Secret of yours with the keys "cluster" and "password". Without one the chart generates both and keeps them at
# upgrades. Name one if the chart is rendered without a connection to Kubernetes, as by "helm template".
existingSecret: ""

# Further settings, such as POSTHOUSE__DISK__FREE_LIMIT: 1GB
env: {}
# Secrets that are mounted as /run/secrets/NAME, such as certificates.
secretMounts: []

# The broker's memory budget and watermark are shares of the limit.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

storage:
  size: 10Gi
  className: ""

# "preferred" spreads the pods over topologyKey where it can. "required" leaves a pod pending otherwise.
antiAffinity: preferred
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
