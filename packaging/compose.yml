# A cluster of three nodes on one machine:
#   openssl rand -hex 16 > packaging/cluster-secret
#   PASSWORD=... docker compose -f packaging/compose.yml up

x-node: &node
  image: posthouse
  pull_policy: never
  environment:
    POSTHOUSE__CLUSTER__LISTEN: 0.0.0.0
    POSTHOUSE__CLUSTER__PEERS: node-1,node-2,node-3
    POSTHOUSE__CLUSTER__SECRET_FILE: /run/secrets/cluster
    POSTHOUSE__AUTH__DEFAULT_USER: admin
    POSTHOUSE__AUTH__DEFAULT_PASS: ${PASSWORD:?the password of the user admin}
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 5m

services:
  node-1:
    <<: *node
    # The other nodes use the image that this one builds.
    build: {context: .., dockerfile: packaging/Dockerfile}
    hostname: node-1
    ports: ["5672:5672", "1883:1883", "15672:15672"]
    volumes: ["node-1:/var/lib/posthouse"]
  node-2:
    <<: *node
    depends_on: [node-1]
    hostname: node-2
    ports: ["5673:5672", "1884:1883", "15673:15672"]
    volumes: ["node-2:/var/lib/posthouse"]
  node-3:
    <<: *node
    depends_on: [node-1]
    hostname: node-3
    ports: ["5674:5672", "1885:1883", "15674:15672"]
    volumes: ["node-3:/var/lib/posthouse"]

volumes:
  node-1:
  node-2:
  node-3:

secrets:
  cluster:
    file: cluster-secret
