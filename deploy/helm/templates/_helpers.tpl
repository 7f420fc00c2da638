{{/* The labels of a component: (list $ "node"). */}}
{{- define "leasehold.labels" -}}
{{ dict "app.kubernetes.io/name" "leasehold" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{/* The DNS name that gives a certificate its role: (list $ "edge"). */}}
{{- define "leasehold.san" -}}
{{ last . }}.{{ (first .).Values.cluster.name }}.leasehold.internal
{{- end }}

{{- define "leasehold.roles" -}}
{{- $roles := list }}
{{- range list "node" "edge" "admin" "observer" }}
{{- $domains := ternary (list "*") list (eq . "edge") }}
{{- $roles = append $roles (dict "san" (include "leasehold.san" (list $ .)) "role" . "domains" $domains) }}
{{- end }}
{{- dict "cluster" .Values.cluster.name "roles" (concat $roles .Values.tls.roles) | toYaml }}
{{- end }}

{{- define "leasehold.defaults" -}}
{{- $peerPort := dig "cluster" "peers" "listen" 7601 .Values.config | include "leasehold.port" -}}
clients: { listen: "0.0.0.0:7600" }
admin: { listen: "0.0.0.0:7602" }
tls: { ca: /etc/leasehold-tls/ca.crt, certificate: /etc/leasehold-tls/tls.crt, key: /etc/leasehold-tls/tls.key }
rules: /etc/leasehold-rules
log: { format: json }
drain_seconds: 15
cluster:
  name: {{ quote .Values.cluster.name }}
  node: {{ list "${POD_NAME}" .Values.cluster.region | compact | join "." | quote }}
  region: {{ quote .Values.cluster.region }}
  zone: "${ZONE:-}"
  data: /var/lib/leasehold/data
  seeds:
  {{- range .Values.cluster.seeds }}
  - {{ quote . }}
  {{- else }}
  {{- range until 3 }}
  - {{ $.Release.Name }}-{{ . }}.{{ $.Release.Name }}-peers.{{ $.Release.Namespace }}.svc:{{ $peerPort }}
  {{- end }}
  {{- end }}
  peers: { listen: "0.0.0.0:7601", advertise: "${POD_IP}:{{ $peerPort }}" }
  gossip: { listen: "0.0.0.0:7603", key_file: /etc/leasehold-gossip/gossip.key }
{{- end }}

{{/* JSON, which keeps the quotes around a variable that may be empty. */}}
{{- define "leasehold.config" -}}
{{ mergeOverwrite (include "leasehold.defaults" . | fromYaml) .Values.config | toPrettyJson }}
{{- end }}

{{/* A value as text. Helm would print 20250101 from a values file as 2.0250101e+07. */}}
{{- define "leasehold.text" -}}
{{ ternary (toJson .) . (kindIs "float64" .) }}
{{- end }}

{{/* The port of HOST:PORT. */}}
{{- define "leasehold.port" -}}
{{ regexFind "[0-9]+$" (toString .) | required (printf "the listen address %v must end in a port number" .) }}
{{- end }}

{{/* A pod's annotations: (list $ CONFIGURATION). Kubernetes accepts only strings. */}}
{{- define "leasehold.annotations" -}}
{{- $annotations := dict }}
{{- range $name, $value := (first .).Values.podAnnotations }}
{{- $_ := set $annotations $name (include "leasehold.text" $value) }}
{{- end }}
{{- set $annotations "checksum/config" (last . | sha256sum) | toJson }}
{{- end }}

{{- define "leasehold.env" -}}
{{- range $name, $value := . }}
{{- if not (kindIs "invalid" $value) }}
- { name: {{ quote $name }}, value: {{ include "leasehold.text" $value | quote }} }
{{- end }}
{{- end }}
{{- end }}

{{/* What all pods have: (list $ "node"). */}}
{{- define "leasehold.pod" -}}
{{- $values := (first .).Values -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson $values.image.pullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
topologySpreadConstraints:
- topologyKey: topology.kubernetes.io/zone
  maxSkew: 1
  whenUnsatisfiable: ScheduleAnyway
  labelSelector: { matchLabels: {{ include "leasehold.labels" . }} }
- topologyKey: kubernetes.io/hostname
  maxSkew: 1
  whenUnsatisfiable: DoNotSchedule
  nodeTaintsPolicy: Honor
  labelSelector: { matchLabels: {{ include "leasehold.labels" . }} }
{{- end }}

{{- define "leasehold.container" -}}
image: "{{ .Values.image.repository }}:{{ include "leasehold.text" .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
# Endpoints are updated with a delay, so keep serving before SIGTERM.
lifecycle: { preStop: { sleep: { seconds: 5 } } }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/*
Refuses an attribute's value that Helm has not read as text: (list PATH NODE IS_VALUE). It reads NO as false and 010 as 8, and
rounds long numbers, so the rule would match other requests.
*/}}
{{- define "leasehold.requireText" -}}
{{- $path := index . 0 }}{{ $node := index . 1 }}{{ $isValue := index . 2 }}
{{- if or (kindIs "map" $node) (kindIs "slice" $node) }}
{{- range $key, $child := $node }}
{{- include "leasehold.requireText" (list (printf "%s.%v" $path $key) $child (or $isValue (has $key (list "when" "unless" "value" "values" "key")))) }}
{{- end }}
{{- else if and $isValue (not (kindIs "string" $node)) (not (kindIs "invalid" $node)) }}
{{- fail (printf "%s was read as %s; put it in quotes, or use --set-string or --set-file" $path (toJson $node)) }}
{{- end }}
{{- end }}

{{/* A ConfigMap of rule files, unless the values name one: (list NAME VALUES). */}}
{{- define "leasehold.rules" -}}
{{- $values := last . }}
{{- if and $values.rules $values.rulesConfigMap }}
{{- fail "rules and rulesConfigMap are both set; keep one" }}
{{- else if not $values.rulesConfigMap }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ first . }}
{{- $files := dict }}
{{- range $name, $file := $values.rules }}
{{- if or (kindIs "string" $file) (and (kindIs "map" $file) (hasKey $file "domain")) }}
{{- include "leasehold.requireText" (list (print "rules." $name) $file false) }}
{{- $_ := set $files (printf "%s.yaml" (trimSuffix ".yaml" $name)) (ternary $file (toYaml $file) (kindIs "string" $file)) }}
{{- else if $file }}
{{- fail (printf "rules.%s is not a rule file with a domain; use --set-file rules.NAME=FILE, with no dot in NAME" $name) }}
{{- end }}
{{- end }}
data: {{- toYaml $files | nindent 2 }}
{{- end }}
{{- end }}
