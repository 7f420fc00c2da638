{{- $caName := .Values.tls.caSecret | default (print .Release.Name "-ca") }}
{{- $names := dict }}
{{- range list "node" "edge" "admin" "observer" }}
{{- $_ := set $names . (list (include "leasehold.san" (list $ .))) }}
{{- end }}
{{- $host := print .Release.Name "." .Release.Namespace }}
{{- $_ := set $names "node" (concat $names.node (list .Release.Name $host (print $host ".svc") (print $host ".svc.cluster.local") "localhost")) }}

{{- if eq .Values.tls.source "helm" }}
{{- /* An upgrade keeps the Secrets that exist. */}}
{{- $ca := (lookup "v1" "Secret" .Release.Namespace $caName).data }}
{{- if $ca }}
{{- $ca = buildCustomCert (get $ca "tls.crt") (get $ca "tls.key") }}
{{- else if .Values.tls.caSecret }}
{{- fail (print "tls.caSecret: there is no Secret " $caName "; create it in the release's namespace") }}
{{- else }}
{{- $ca = genCA $caName 3650 }}
{{- end }}
{{- if not .Values.tls.caSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $caName }}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- end }}
{{- range $role, $dnsNames := $names }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace (print $.Release.Name "-" $role)).data | default dict }}
{{- if ne (get $data "ca.crt") (b64enc $ca.Cert) }}
{{- $issued := genSignedCert $role nil $dnsNames 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- else if eq .Values.tls.source "cert-manager" }}
{{- if not (or .Values.tls.issuerRef .Values.tls.caSecret) }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $caName }}
spec:
  secretName: {{ $caName }}
  commonName: {{ $caName }}
  isCA: true
  duration: 87600h
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
  issuerRef: { name: {{ .Release.Name }}-self-signed }
{{- end }}
{{- if not .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}
spec:
  ca: { secretName: {{ $caName }} }
{{- end }}
{{- range $role, $dnsNames := $names }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
spec:
  secretName: {{ $.Release.Name }}-{{ $role }}
  dnsNames: {{ toJson $dnsNames }}
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: {{ $.Values.tls.issuerRef | default (dict "name" $.Release.Name) | toJson }}
{{- end }}
{{- end }}
