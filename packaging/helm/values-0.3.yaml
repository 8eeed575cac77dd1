# The defaults of the chart in release 0.3, for packaging/helm/check.
replicas: 3
image: posthouse
imagePullPolicy: IfNotPresent
imagePullSecrets: []
user: admin
existingSecret: ""
env: {}
secretMounts: []
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""
antiAffinity: preferred
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
