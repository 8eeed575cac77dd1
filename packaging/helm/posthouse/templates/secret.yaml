{{- if not .Values.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace .Release.Name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  annotations:
    # The volumes outlive the release, and their user has this password.
    helm.sh/resource-policy: keep
data:
  cluster: {{ $kept.cluster | default (randAlphaNum 32 | b64enc) | quote }}
  password: {{ $kept.password | default (randAlphaNum 24 | b64enc) | quote }}
{{- end }}
