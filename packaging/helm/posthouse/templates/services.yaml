apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {app: {{ .Release.Name -}} }
  ports:
    - {name: amqp, port: 5672}
    - {name: mqtt, port: 1883}
    - {name: http, port: 15672}
---
# Its name has the addresses of all nodes, also of those that wait for each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ .Release.Name -}} }
  ports:
    - {name: cluster, port: 25672}
