{{- $secret := .Values.existingSecret | default .Release.Name -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # A new cluster begins when all nodes run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ .Release.Name -}} }
  template:
    metadata:
      labels: {app: {{ .Release.Name -}} }
    spec:
      # Half of it for the hook below.
      terminationGracePeriodSeconds: 600
      # Its variables look like settings.
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ .Values.topologyKey }}
              labelSelector:
                matchLabels: {app: {{ .Release.Name -}} }
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ .Values.topologyKey }}
                labelSelector:
                  matchLabels: {app: {{ .Release.Name -}} }
          {{- end }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: posthouse
          image: {{ .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - {name: POSTHOUSE__CLUSTER__LISTEN, value: "0.0.0.0"}
            - {name: POSTHOUSE__CLUSTER__PEERS, value: {{ .Release.Name }}-nodes}
            - {name: POSTHOUSE__CLUSTER__EXPECT, value: "{{ .Values.replicas }}"}
            - {name: POSTHOUSE__CLUSTER__SECRET_FILE, value: /run/secrets/posthouse/cluster}
            - {name: POSTHOUSE__AUTH__DEFAULT_USER, value: {{ quote .Values.user -}} }
            - name: POSTHOUSE__AUTH__DEFAULT_PASS
              valueFrom:
                secretKeyRef: {name: {{ $secret }}, key: password}
            {{- range $name, $value := .Values.env }}
            {{- /* As JSON, a large number has no exponent. */}}
            - {name: {{ $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote -}} }
            {{- end }}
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
            {{- range $at, $name := .Values.secretMounts }}
            - {name: secret-{{ $at }}, mountPath: /run/secrets/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ $secret }}
            items: [{key: cluster, path: cluster}]
        {{- range $at, $name := .Values.secretMounts }}
        - name: secret-{{ $at }}
          secret:
            secretName: {{ $name }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size -}} }
