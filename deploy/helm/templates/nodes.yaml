{{- $labels := include "leasehold.labels" (list . "node") }}
{{- $config := include "leasehold.config" . }}
{{- $node := fromJson $config }}
{{- $scheme := ternary "HTTP" "HTTPS" (dig "clients" "plaintext" false $node) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  # The first three nodes wait for each other. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ $labels }}
      # A change of the configuration restarts the pods. A change of the rules does not.
      annotations: {{ include "leasehold.annotations" (list . (print $config (include "leasehold.roles" .))) }}
    spec:
      {{- include "leasehold.pod" (list . "node") | nindent 6 }}
      terminationGracePeriodSeconds: {{ add 30 $node.drain_seconds }}
      containers:
      - name: leasehold
        {{- include "leasehold.container" . | nindent 8 }}
        command: [leasehold, node, --config, /etc/leasehold/node.yaml, --follow-rules, --max-connection-age, {{ .Values.maxConnectionAge }}]
        env:
        - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
        - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
        {{- with .Values.cluster.zoneLabel }}
        - { name: ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['{{ . }}']" } } }
        {{- end }}
        - { name: LEASEHOLD_ROLES, value: /etc/leasehold/roles.yaml }
        # For `kubectl exec POD -- leasehold status`.
        {{- $adminScheme := ternary "http" "https" (dig "admin" "plaintext" false $node) }}
        - { name: LEASEHOLD_ADMIN, value: "{{ $adminScheme }}://127.0.0.1:{{ include "leasehold.port" $node.admin.listen }}" }
        - { name: LEASEHOLD_SERVER, value: "{{ lower $scheme }}://127.0.0.1:{{ include "leasehold.port" $node.clients.listen }}" }
        - { name: LEASEHOLD_CA, value: /etc/leasehold-admin/ca.crt }
        - { name: LEASEHOLD_CERT, value: /etc/leasehold-admin/tls.crt }
        - { name: LEASEHOLD_KEY, value: /etc/leasehold-admin/tls.key }
        {{- include "leasehold.env" .Values.env | indent 8 }}
        ports:
        - { name: clients, containerPort: {{ include "leasehold.port" $node.clients.listen }} }
        - { name: peers, containerPort: {{ include "leasehold.port" $node.cluster.peers.listen }} }
        - { name: admin, containerPort: {{ include "leasehold.port" $node.admin.listen }} }
        - { name: gossip, containerPort: {{ include "leasehold.port" $node.cluster.gossip.listen }}, protocol: UDP }
        startupProbe:
          httpGet: { path: /livez, port: clients, scheme: {{ $scheme }} }
          periodSeconds: 1
          failureThreshold: 120
        livenessProbe:
          httpGet: { path: /livez, port: clients, scheme: {{ $scheme }} }
          timeoutSeconds: 3
        readinessProbe:
          httpGet: { path: /readyz, port: clients, scheme: {{ $scheme }} }
          periodSeconds: 2
          timeoutSeconds: 2
        resources: {{ toJson .Values.resources }}
        volumeMounts:
        - { name: config, mountPath: /etc/leasehold, readOnly: true }
        - { name: rules, mountPath: /etc/leasehold-rules, readOnly: true }
        - { name: tls, mountPath: /etc/leasehold-tls, readOnly: true }
        - { name: admin, mountPath: /etc/leasehold-admin, readOnly: true }
        - { name: gossip, mountPath: /etc/leasehold-gossip, readOnly: true }
        - { name: data, mountPath: /var/lib/leasehold }
      volumes:
      - { name: config, configMap: { name: {{ .Release.Name }} } }
      - { name: rules, configMap: { name: {{ .Values.rulesConfigMap | default (print .Release.Name "-rules") }} } }
      - { name: tls, secret: { secretName: {{ .Release.Name }}-node, defaultMode: 0440 } }
      - { name: admin, secret: { secretName: {{ .Release.Name }}-admin, defaultMode: 0440, optional: true } }
      - { name: gossip, secret: { secretName: {{ .Values.cluster.gossipSecret | default (print .Release.Name "-gossip") }}, defaultMode: 0440 } }
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.storage.className }}
      storageClassName: {{ . }}
      {{- end }}
      resources: { requests: { storage: {{ .Values.storage.size }} } }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
  - { name: clients, port: 7600, targetPort: clients }
---
# Nodes must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ $labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
  - { name: peers, port: 7601, targetPort: peers }
  - { name: admin, port: 7602, targetPort: admin }
  - { name: gossip, port: 7603, targetPort: gossip, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector: { matchLabels: {{ $labels }} }
