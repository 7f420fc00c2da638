apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  node.yaml: |
    {{- include "leasehold.config" . | nindent 4 }}
  roles.yaml: |
    {{- include "leasehold.roles" . | nindent 4 }}
---
{{ include "leasehold.rules" (list (print .Release.Name "-rules") .Values) }}
{{- if not .Values.cluster.gossipSecret }}
{{- $name := print .Release.Name "-gossip" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
data:
  gossip.key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "gossip.key" (randBytes 32 | sha256sum | b64enc) }}
{{- end }}
