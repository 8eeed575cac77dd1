# A cluster of three nodes, with the image of packaging/Dockerfile:
#   kubectl create secret generic posthouse --from-literal=cluster="$(openssl rand -hex 16)" --from-literal=password=...
#   kubectl apply -f packaging/kubernetes.yml
# Generated from the Helm chart by packaging/helm/render.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: posthouse
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: posthouse}
---
apiVersion: v1
kind: Service
metadata:
  name: posthouse
spec:
  selector: {app: posthouse}
  ports:
    - {name: amqp, port: 5672}
    - {name: mqtt, port: 1883}
    - {name: http, port: 15672}
---
# Its name has the addresses of all nodes, also of those that wait for each other.
apiVersion: v1
kind: Service
metadata:
  name: posthouse-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: posthouse}
  ports:
    - {name: cluster, port: 25672}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: posthouse
spec:
  serviceName: posthouse-nodes
  replicas: 3
  # A new cluster begins when all nodes run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: posthouse}
  template:
    metadata:
      labels: {app: posthouse}
    spec:
      # Half of it for the hook below.
      terminationGracePeriodSeconds: 600
      # Its variables look like settings.
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: posthouse}
      containers:
        - name: posthouse
          image: posthouse
          imagePullPolicy: IfNotPresent
          env:
            - {name: POSTHOUSE__CLUSTER__LISTEN, value: "0.0.0.0"}
            - {name: POSTHOUSE__CLUSTER__PEERS, value: posthouse-nodes}
            - {name: POSTHOUSE__CLUSTER__EXPECT, value: "3"}
            - {name: POSTHOUSE__CLUSTER__SECRET_FILE, value: /run/secrets/posthouse/cluster}
            - {name: POSTHOUSE__AUTH__DEFAULT_USER, value: "admin"}
            - name: POSTHOUSE__AUTH__DEFAULT_PASS
              valueFrom:
                secretKeyRef: {name: posthouse, key: password}
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: mqtt, containerPort: 1883}
            - {name: http, containerPort: 15672}
            - {name: metrics, containerPort: 15692}
            - {name: cluster, containerPort: 25672}
          readinessProbe:
            httpGet: {path: /api/health/checks/ready-to-serve-clients, port: http}
          lifecycle:
            preStop:
              exec:
                # A pod is ready before its replicas are complete, so the next one waits here while it is needed.
                command:
                  - sh
                  - -c
                  - |
                    posthouse ctl cluster_status || exit 0
                    timeout 240 sh -c 'until posthouse ctl check_if_node_is_quorum_critical; do sleep 2; done'
                    posthouse ctl drain
          volumeMounts:
            - {name: data, mountPath: /var/lib/posthouse}
            - {name: secret, mountPath: /run/secrets/posthouse, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: posthouse
            items: [{key: cluster, path: cluster}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
