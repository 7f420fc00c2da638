# A pod with a service, Envoy in front of it and a Leasehold sidecar. Needs Kubernetes 1.30 (sidecars that end last, and `sleep` hooks).
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-edge
data:
  edge.yaml: |
    # The sidecar beside the service. Every field: leasehold edge --print-default-config
    upstreams: [https://leasehold.leasehold.svc:7600]
    # leasehold certs issue edge shop --domain envoy: the certificate is valid for that domain only.
    tls: { ca: /etc/leasehold-keys/ca.pem, certificate: /etc/leasehold-keys/edge.pem, key: /etc/leasehold-keys/edge.key }
    name: shop
    # Until a node answers, a restarted container uses the cache and a new pod uses the files.
    rules:
      cache: /var/lib/leasehold/rules.cache
      files: [/etc/leasehold-rules/rules.yaml]
    clients:
      # Envoy connects over a socket that both containers mount; nothing listens on a port.
      listen: null
      unix: /run/leasehold/edge.sock
      # Envoy's container runs as another user.
      unix_mode: "0666"
    admin:
      # Probes and scrapers come from outside the container. Nobody can change rules here: a sidecar gets them from the nodes.
      listen: 0.0.0.0:7682
      plaintext: true
    log: { format: json }
    # Less than what the orchestrator waits before it kills.
    drain_seconds: 8
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  selector:
    matchLabels: { app: shop }
  template:
    metadata:
      labels: { app: shop }
    spec:
      # Longer than the sidecar's drain_seconds and what your service takes.
      terminationGracePeriodSeconds: 30
      # Secrets are mounted for root and this group, and the sidecar runs as user 10001.
      securityContext: { fsGroup: 10001 }
      initContainers:
      # Starts before the containers below and ends after them: nobody is left without answers, and unused tokens are returned.
      - name: leasehold-edge
        image: leasehold:latest
        restartPolicy: Always
        command: [leasehold, edge, --config, /etc/leasehold/edge.yaml]
        ports:
        - { name: edge-admin, containerPort: 7682 }
        startupProbe:
          # The other containers wait for this probe, so it must not depend on the Leasehold cluster.
          httpGet: { path: /livez, port: edge-admin }
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet: { path: /livez, port: edge-admin }
        resources:
          requests: { cpu: 50m, memory: 32Mi }
        volumeMounts:
        - { name: edge-config, mountPath: /etc/leasehold, readOnly: true }
        # kubectl create configmap shop-rules --from-file=../envoy/rules.yaml
        - { name: edge-rules, mountPath: /etc/leasehold-rules, readOnly: true }
        - { name: edge-cache, mountPath: /var/lib/leasehold }
        # kubectl create secret generic shop-edge --from-file=ca.pem --from-file=edge.pem --from-file=edge.key
        - { name: edge-keys, mountPath: /etc/leasehold-keys, readOnly: true }
        - { name: socket, mountPath: /run/leasehold }
      containers:
      - name: envoy
        image: envoyproxy/envoy:v1.36-latest
        command: [envoy, --config-path, /etc/envoy/envoy.yaml]
        ports:
        - { name: http, containerPort: 10000 }
        readinessProbe:
          tcpSocket: { port: http }
        # Requests still arrive until every node has removed this pod from its endpoints.
        lifecycle:
          preStop: { sleep: { seconds: 5 } }
        volumeMounts:
        # kubectl create configmap shop-envoy --from-file=envoy.yaml
        - { name: envoy-config, mountPath: /etc/envoy, readOnly: true }
        - { name: socket, mountPath: /run/leasehold }
      - name: service
        # Yours, listening on 127.0.0.1:8080.
        image: ghcr.io/example/shop:1
        lifecycle:
          preStop: { sleep: { seconds: 5 } }
      volumes:
      - name: edge-config
        configMap: { name: shop-edge }
      - name: edge-rules
        configMap: { name: shop-rules }
      - name: edge-cache
        emptyDir: {}
      - name: edge-keys
        secret: { secretName: shop-edge, defaultMode: 0440 }
      - name: envoy-config
        configMap: { name: shop-envoy }
      - name: socket
        emptyDir: { medium: Memory }
