{{/* The listeners by name, as YAML. Each has its variable and its port, which is 0 if it is off. A listener
without a variable is left to the broker's own settings. */}}
{{- define "posthouse.listeners" }}
{{- $variables := dict
  "amqp" "AMQP__" "amqps" "AMQP__TLS_"
  "mqtt" "MQTT__" "mqtts" "MQTT__TLS_" "web-mqtt" "MQTT__WEB_"
  "stomp" "STOMP__" "stomps" "STOMP__TLS_" "web-stomp" "STOMP__WEB_"
  "stream" "STREAM__" "stream-tls" "STREAM__TLS_"
  "kafka" "KAFKA__" "kafkas" "KAFKA__TLS_"
  "http" "HTTP__" "https" "HTTP__TLS_"
  "metrics" "METRICS__" "metrics-tls" "METRICS__TLS_" }}
{{- $tls := .Values.tls | default dict }}
{{- $ports := .Values.ports }}
{{- $tlsPorts := $tls.ports }}
{{- /* "helm upgrade --reuse-values" replaces values.yaml with that of the installed chart. Release 0.3 had no "tls". */}}
{{- $lacksDefaults := not (and (hasKey $tls "only") (hasKey $tls "verifyClients") (hasKey $tls "ports")) }}
{{- if $lacksDefaults }}
{{- $ports = mergeOverwrite (dict "amqp" 5672 "mqtt" 1883 "http" 15672 "metrics" 15692) ($ports | default dict) }}
{{- $tlsPorts = mergeOverwrite (dict "amqps" 5671 "mqtts" 8883 "https" 15671 "metrics-tls" 15691)
  ($tlsPorts | default dict) }}
{{- end }}
{{- if $tls.only }}
{{- $ports = dict }}
{{- end }}
{{- /* With release 0.3, "env" closed the plain ports. An upgrade must not open others beside them. */}}
{{- if hasKey .Values.env "POSTHOUSE__AMQP__LISTENERS" }}
{{- $ports = pick $ports "amqp" "mqtt" "http" "metrics" }}
{{- end }}
{{- if $tls.secret }}
{{- $ports = merge dict $ports $tlsPorts }}
{{- else if or $tls.only $tls.verifyClients }}
{{- fail "tls.only and tls.verifyClients need tls.secret" }}
{{- end }}
{{- /* An image before release 0.5 refuses these variables, so they are set only if they are used. */}}
{{- range $name, $variable := dict "registry" "KAFKA__REGISTRY_" "registry-tls" "KAFKA__REGISTRY_TLS_"
  "openwire" "OPENWIRE__" "openwire-tls" "OPENWIRE__TLS_" }}
{{- if get $ports $name }}
{{- $_ := set $variables $name $variable }}
{{- end }}
{{- end }}
{{- $taken := prepend (values $ports | toStrings) "25672" }}
{{- range $name, $named := .Values.namedListeners }}
{{- if or (hasKey $variables $name) (eq $name "cluster") }}
{{- fail (printf "namedListeners.%s: another port has this name" $name) }}
{{- else if has (toString $named.port) $taken }}
{{- fail (printf "namedListeners.%s: another listener has the port %v" $name $named.port) }}
{{- else if and (eq (toString $named.login) "certificate") (not $named.tls) }}
{{- fail (printf "namedListeners.%s: the login certificate needs tls" $name) }}
{{- else if and $named.tls (not $tls.secret) }}
{{- fail (printf "namedListeners.%s: tls needs tls.secret" $name) }}
{{- else if and $tls.only (not $named.tls) }}
{{- fail (printf "namedListeners.%s: tls.only needs tls here too" $name) }}
{{- end }}
{{- $taken = append $taken (toString $named.port) }}
{{ $name }}:
  port: {{ $named.port }}
{{- end }}
{{- range $name, $variable := $variables }}
{{ $name }}:
  port: {{ get $ports $name | default 0 }}
  {{- if or (not $lacksDefaults) $tls.only (hasKey $ports $name) }}
  variable: POSTHOUSE__{{ $variable }}LISTENERS
  {{- end }}
{{- end }}
{{- end }}
