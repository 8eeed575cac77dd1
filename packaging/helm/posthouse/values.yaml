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

# The text of a configuration file, TOML or rabbitmq.conf, without listeners: --set-file config=posthouse.toml
config: ""
# Settings that override it, such as POSTHOUSE__DISK__FREE_LIMIT: 1GB
env: {}
# Secrets that are mounted as /run/secrets/NAME, such as definitions or keys.
secretMounts: []

# The ports without TLS. 0 turns one off.
ports:
  amqp: 5672
  mqtt: 1883
  web-mqtt: 15675
  stomp: 61613
  web-stomp: 15674
  # For ActiveMQ's clients, usually 61616.
  openwire: 0
  stream: 5552
  kafka: 9092
  # The schema registry alone, usually 8081. The port http serves it too.
  registry: 0
  http: 15672
  metrics: 15692

tls:
  # A Secret with tls.crt and tls.key, as cert-manager makes it. It turns on the ports below.
  secret: ""
  # Turns off all ports without TLS.
  only: false
  # Requires a client certificate, signed by ca.crt of the Secret.
  verifyClients: false
  ports:
    amqps: 5671
    mqtts: 8883
    stomps: 61614
    openwire-tls: 0
    stream-tls: 5551
    kafkas: 9093
    registry-tls: 0
    https: 15671
    metrics-tls: 15691

service:
  type: ClusterIP
  annotations: {}
# Where clients of Kafka and of the stream protocol reach one pod, such as "$(POD_NAME).mq.example.com". By default it
# is the pod's name inside Kubernetes.
advertisedHost: ""
# Further listeners of "kafka" or "stream", by name. Each has its own advertised address, and "any", "password" or
# "certificate" as its login:
#   outside: {protocol: kafka, port: 9094, advertise: "$(POD_NAME).mq.example.com:443", tls: true, login: password}
namedListeners: {}

# For the Prometheus Operator. tlsConfig is used if metrics are served only with TLS.
podMonitor:
  enabled: false
  labels: {}
  tlsConfig: {}

# Replaces the chart's probe, which http.path_prefix would move.
readinessProbe: {}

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
