{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold, app.kubernetes.io/instance: {{ .Release.Name }} }
  endpoints:
  - port: admin
    {{- if not (dig "admin" "plaintext" false .Values.config) }}
    scheme: https
    tlsConfig:
      serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
      ca: { secret: { name: {{ .Release.Name }}-observer, key: ca.crt } }
      cert: { secret: { name: {{ .Release.Name }}-observer, key: tls.crt } }
      keySecret: { name: {{ .Release.Name }}-observer, key: tls.key }
    {{- end }}
  {{- if .Values.ratelimit.enabled }}
  - port: metrics
    path: {{ .Values.ratelimit.env.PROMETHEUS_PATH | default "/metrics" | quote }}
  {{- end }}
{{- end }}
