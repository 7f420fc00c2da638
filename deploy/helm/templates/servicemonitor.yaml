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
    scheme: https
    tlsConfig:
      serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
      ca: { secret: { name: {{ .Release.Name }}-observer, key: ca.crt } }
      cert: { secret: { name: {{ .Release.Name }}-observer, key: tls.crt } }
      keySecret: { name: {{ .Release.Name }}-observer, key: tls.key }
  {{- if .Values.ratelimit.enabled }}
  - port: metrics
  {{- end }}
{{- end }}
