//! The table of RabbitMQ's keys, and what each means here.

use Meaning::{Joins, Nothing, Only, Refused, Sets, Tries};

/// Converts a value; none leaves the setting as it is.
type Convert = fn(&str) -> Option<String>;

/// What a key means here.
#[derive(Clone, Copy)]
pub(super) enum Meaning {
    /// It is this setting.
    Sets(&'static str, Convert),
    /// The same, but an invalid value causes only a warning, because release 0.4 ignored the key.
    Tries(&'static str, Convert),
    /// It goes into this setting together with other keys, in one of the modules beside this one.
    Joins(&'static str),
    /// These values say what Posthouse does anyway. Others refuse the start, for this reason.
    Only(&'static [&'static str], &'static str),
    /// It refuses the start, for this reason.
    Refused(&'static str),
    /// It has no effect, for this reason.
    Nothing(&'static str),
}

/// Patterns of keys, with spaces between them, and their meaning. `*` stands for any text, and `TLS` for each of
/// [`SETS`](super::tls::SETS). The first row that matches decides.
pub(super) const KEYS: &[(&str, Meaning)] = &[
    ("listeners.tcp listeners.tcp.*", Joins("amqp.listeners")),
    ("listeners.ssl listeners.ssl.*", Joins("amqp.tls_listeners")),
    ("heartbeat", Sets("amqp.heartbeat", same)),
    ("frame_max", Sets("amqp.frame_max", same)),
    ("channel_max max_channels_per_connection", Sets("amqp.channel_max", channels)),
    ("handshake_timeout", Sets("amqp.handshake_timeout", milliseconds)),
    ("consumer_timeout", Sets("amqp.consumer_timeout", milliseconds)),
    ("max_message_size", Sets("amqp.max_message_size", same)),
    ("max_connections connection_max", Sets("amqp.max_connections", finite)),
    ("consumer_max_per_channel", Sets("amqp.max_consumers_per_channel", finite)),
    ("proxy_protocol", Sets("amqp.proxy_protocol", same)),
    ("cluster_partition_handling", Sets("cluster.pause_minority", pauses)),
    ("product.name", Sets("amqp.product", same)),
    ("default_user", Sets("auth.default_user", same)),
    ("default_pass", Sets("auth.default_pass", same)),
    ("default_vhost", Sets("server.default_vhost", same)),
    ("default_queue_type", Sets("server.default_queue_type", same)),
    ("anonymous_login_user", Sets("auth.anonymous_user", same)),
    ("anonymous_login_pass", Sets("auth.anonymous_pass", same)),
    ("loopback_users loopback_users.*", Joins("auth.loopback_users")),
    ("auth_mechanisms.* mqtt.default_user mqtt.ssl_cert_login", Joins("auth.anonymous_user")),
    (
        "auth_backends.* auth_cache.cached_backend auth_cache.cached_backend.authn auth_cache.cached_backend.authz",
        Joins("auth.backends"),
    ),
    ("auth_oauth2.signing_keys.*", Joins("auth_oauth2.signing_keys")),
    ("auth_oauth2.resource_server_id", Joins("auth_oauth2.resource_server_id")),
    ("auth_oauth2.issuer", Joins("auth_oauth2.issuer")),
    ("auth_oauth2.verify_aud", Joins("auth_oauth2.verify_aud")),
    ("auth_oauth2.algorithms.*", Joins("auth_oauth2.algorithms")),
    ("auth_oauth2.default_key", Joins("auth_oauth2.default_key")),
    (
        "auth_oauth2.discovery_endpoint_path auth_oauth2.discovery_endpoint_params.* management.oauth_metadata_url \
         management.oauth_provider_url",
        Joins("auth_oauth2.discovery_url"),
    ),
    ("auth_oauth2.scope_prefix", Joins("auth_oauth2.scope_prefix")),
    ("auth_oauth2.additional_scopes_key", Joins("auth_oauth2.additional_scopes_key")),
    ("auth_oauth2.preferred_username_claims.*", Joins("auth_oauth2.preferred_username_claims")),
    ("auth_oauth2.jwks_uri auth_oauth2.jwks_url", Joins("auth_oauth2.jwks_uri")),
    ("auth_oauth2.https.cacertfile", Joins("auth_oauth2.cacertfile")),
    ("auth_oauth2.scope_aliases.*", Joins("auth_oauth2.scope_aliases")),
    ("management.oauth_enabled management.oauth_client_id", Joins("http.oauth_client_id")),
    ("management.oauth_client_secret", Joins("http.oauth_client_secret")),
    ("management.oauth_scopes", Joins("http.oauth_scopes")),
    ("management.oauth_authorization_endpoint_params.*", Joins("http.oauth_authorization_endpoint_params")),
    ("management.oauth_token_endpoint_params.*", Joins("http.oauth_token_endpoint_params")),
    ("auth_ldap.servers.*", Joins("auth_ldap.servers")),
    ("auth_ldap.port", Joins("auth_ldap.port")),
    ("auth_ldap.use_ssl", Joins("auth_ldap.use_ssl")),
    ("auth_ldap.use_starttls", Joins("auth_ldap.use_starttls")),
    ("auth_ldap.timeout", Joins("auth_ldap.timeout")),
    ("auth_ldap.user_dn_pattern", Joins("auth_ldap.user_dn_pattern")),
    ("auth_ldap.user_bind_pattern", Joins("auth_ldap.user_bind_pattern")),
    ("auth_ldap.dn_lookup_attribute", Joins("auth_ldap.dn_lookup_attribute")),
    ("auth_ldap.dn_lookup_base", Joins("auth_ldap.dn_lookup_base")),
    ("auth_ldap.group_lookup_base", Joins("auth_ldap.group_lookup_base")),
    (
        "auth_ldap.dn_lookup_bind auth_ldap.dn_lookup_bind.user_dn auth_ldap.other_bind.user_dn",
        Joins("auth_ldap.dn_lookup_bind"),
    ),
    (
        "auth_ldap.dn_lookup_bind.password auth_ldap.other_bind.password",
        Joins("auth_ldap.dn_lookup_password"),
    ),
    ("auth_ldap.ssl_options.cacertfile", Joins("auth_ldap.cacertfile")),
    ("auth_ldap.ssl_options.certfile", Joins("auth_ldap.certfile")),
    ("auth_ldap.ssl_options.keyfile", Joins("auth_ldap.keyfile")),
    ("auth_http.user_path", Joins("auth_http.user_path")),
    ("auth_http.vhost_path", Joins("auth_http.vhost_path")),
    ("auth_http.resource_path", Joins("auth_http.resource_path")),
    ("auth_http.topic_path", Joins("auth_http.topic_path")),
    ("auth_http.http_method", Joins("auth_http.http_method")),
    ("auth_http.request_timeout", Joins("auth_http.request_timeout")),
    ("auth_http.ssl_options.cacertfile", Joins("auth_http.cacertfile")),
    ("auth_http.ssl_options.certfile", Joins("auth_http.certfile")),
    ("auth_http.ssl_options.keyfile", Joins("auth_http.keyfile")),
    ("auth_cache.cache_ttl", Joins("auth_http.cache_ttl")),
    ("management.oauth_disable_basic_auth", Joins("http.oauth_disable_basic_auth")),
    ("auth_oauth2.https.crl_check", Joins("auth_oauth2.crl_check")),
    ("auth_oauth2.https.versions.*", Joins("auth_oauth2.tls_versions")),
    ("auth_ldap.ssl_options.crl_check", Joins("auth_ldap.crl_check")),
    ("auth_ldap.ssl_options.versions.*", Joins("auth_ldap.tls_versions")),
    ("auth_http.ssl_options.crl_check", Joins("auth_http.crl_check")),
    ("auth_http.ssl_options.versions.*", Joins("auth_http.tls_versions")),
    (
        "load_definitions management.load_definitions definitions.local.path",
        Sets("server.load_definitions", same),
    ),
    ("vm_memory_high_watermark.relative vm_memory_high_watermark.absolute", Joins("memory.watermark")),
    ("disk_free_limit.relative disk_free_limit.absolute", Joins("disk.free_limit")),
    ("log.console.level log.file.level log.default.level", Joins("logging.filter")),
    ("log.console.formatter", Sets("logging.format", format)),
    (
        "cluster_formation.peer_discovery_backend cluster_formation.classic_config.nodes.* \
         cluster_formation.dns.hostname",
        Joins("cluster.peers"),
    ),
    ("cluster_formation.target_cluster_size_hint", Joins("cluster.expect")),
    ("distribution.listener.interface", Joins("cluster.listen")),
    ("web_stomp.ssl.*", Nothing("WebSocket with TLS is served by the HTTPS listener, at /stomp")),
    ("web_stomp.ws_frame", Nothing("a frame is sent as text if it is UTF-8, and otherwise as binary")),
    ("stomp.default_user stomp.default_pass", Nothing("a client without a login is anonymous_login_user")),
    ("stomp.ssl_cert_login", Nothing("a client with a certificate and without a login is its user")),
    ("web_mqtt.ssl.*", Nothing("WebSocket with TLS is served by the HTTPS listener, at /mqtt")),
    (
        "amqp_client.* federation.* shovel.*",
        Nothing("links have their settings in their parameters and URIs"),
    ),
    ("amqp10_client.* tracing.* aws.*", Nothing("Posthouse lacks this plugin")),
    (
        "auth_ldap.queries.*",
        Refused("queries are not evaluated; give groups their scopes in auth_ldap.groups"),
    ),
    (
        "auth_ldap.ssl_options.* auth_http.ssl_options.* auth_oauth2.https.*",
        Nothing("TLS is 1.2 or 1.3, and the server's certificate and host name are always verified"),
    ),
    ("auth_ldap.other_bind", Nothing("all searches are made as dn_lookup_bind")),
    ("auth_ldap.connection_pool_size auth_ldap.idle_timeout", Nothing("each login has its own connection")),
    ("auth_ldap.log auth_http.authorization_failure_disclosure", Nothing("use posthouse ctl explain_login")),
    ("auth_http.connection_timeout", Nothing("auth_http.request_timeout includes connecting")),
    (
        "auth_cache.cache_module auth_cache.cache_refusals",
        Nothing("all answers of the HTTP backend are cached"),
    ),
    ("auth_ldap.* auth_http.* auth_cache.*", Nothing("the backend has no such setting")),
    (
        "auth_oauth2.authorization_endpoint auth_oauth2.token_endpoint",
        Nothing("the provider's endpoints are found by discovery"),
    ),
    ("auth_oauth2.end_session_endpoint", Nothing("logging out ends the session at the broker only")),
    ("definitions.skip_if_unchanged", Tries("server.skip_unchanged_definitions", same)),
    ("definitions.hashing.*", Nothing("files are compared by an Argon2id hash")),
    ("definitions.tls.* definitions.https.*", Nothing("definitions are read from a file")),
    ("ssl_options.verify", Sets("tls.verify", same)),
    ("ssl_options.fail_if_no_peer_cert", Sets("tls.fail_if_no_peer_cert", same)),
    ("TLS.certfile", Joins("tls.certfile")),
    ("TLS.keyfile", Joins("tls.keyfile")),
    ("TLS.cacertfile", Joins("tls.cacertfile")),
    ("TLS.verify TLS.fail_if_no_peer_cert", Joins("tls.verify")),
    ("TLS.versions.* TLS.ciphers.*", Joins("tls.versions")),
    ("ssl_cert_login_from", Sets("tls.cert_login_from", same)),
    ("ssl_cert_login_san_type", Sets("tls.cert_login_san_type", same)),
    ("ssl_cert_login_san_index", Sets("tls.cert_login_san_index", same)),
    (
        "management.tcp.ip management.tcp.port management.listener.ip management.listener.port \
         management.listener.ssl",
        Joins("http.listeners"),
    ),
    ("management.ssl.ip management.ssl.port", Joins("http.tls_listeners")),
    ("management.path_prefix", Sets("http.path_prefix", same)),
    ("management.cors.allow_origins.*", Joins("http.cors_allow_origins")),
    ("prometheus.tcp.ip prometheus.tcp.port prometheus.tcp.listener", Joins("metrics.listeners")),
    ("prometheus.ssl.ip prometheus.ssl.port", Joins("metrics.tls_listeners")),
    ("prometheus.return_per_object_metrics", Sets("metrics.per_object", same)),
    ("event_exchange.vhost", Joins("server.event_exchange")),
    ("stream.listeners.tcp stream.listeners.tcp.*", Joins("stream.listeners")),
    ("stream.listeners.ssl stream.listeners.ssl.*", Joins("stream.tls_listeners")),
    ("stream.advertised_host", Sets("stream.advertised_host", same)),
    ("stream.advertised_port", Sets("stream.advertised_port", same)),
    ("stream.advertised_tls_host", Sets("stream.advertised_tls_host", same)),
    ("stream.advertised_tls_port", Sets("stream.advertised_tls_port", same)),
    ("stream.frame_max", Sets("stream.frame_max", same)),
    ("stream.heartbeat", Sets("stream.heartbeat", same)),
    ("stream.proxy_protocol", Sets("stream.proxy_protocol", same)),
    ("stomp.listeners.tcp stomp.listeners.tcp.*", Joins("stomp.listeners")),
    ("stomp.listeners.ssl stomp.listeners.ssl.*", Joins("stomp.tls_listeners")),
    ("stomp.default_vhost", Sets("stomp.vhost", same)),
    ("stomp.proxy_protocol", Sets("stomp.proxy_protocol", same)),
    ("web_stomp.tcp.ip web_stomp.tcp.port web_stomp.tcp.listener", Joins("stomp.web_listeners")),
    ("web_stomp.proxy_protocol", Sets("stomp.web_proxy_protocol", same)),
    ("mqtt.listeners.tcp mqtt.listeners.tcp.*", Joins("mqtt.listeners")),
    ("mqtt.listeners.ssl mqtt.listeners.ssl.*", Joins("mqtt.tls_listeners")),
    ("web_mqtt.tcp.ip web_mqtt.tcp.port web_mqtt.tcp.listener", Joins("mqtt.web_listeners")),
    ("web_mqtt.allow_origins.*", Joins("http.allowed_origins")),
    ("web_mqtt.proxy_protocol", Sets("mqtt.web_proxy_protocol", same)),
    ("mqtt.allow_anonymous", Sets("mqtt.allow_anonymous", same)),
    ("mqtt.disconnect_on_unauthorized", Sets("mqtt.disconnect_on_unauthorized", same)),
    ("mqtt.durable_queue_type", Sets("mqtt.durable_queue_type", same)),
    ("mqtt.exchange", Sets("mqtt.exchange", same)),
    ("mqtt.ignore_colons_in_username", Sets("mqtt.ignore_colons_in_username", same)),
    ("mqtt.prefetch", Sets("mqtt.prefetch", same)),
    ("mqtt.proxy_protocol", Sets("mqtt.proxy_protocol", same)),
    ("mqtt.ssl_cert_client_id_from", Sets("mqtt.ssl_cert_client_id_from", same)),
    ("mqtt.topic_alias_maximum", Sets("mqtt.topic_alias_maximum", same)),
    ("mqtt.vhost", Sets("mqtt.vhost", same)),
    ("mqtt.max_session_expiry_interval_seconds", Sets("mqtt.max_session_expiry", session_seconds)),
    ("mqtt.subscription_ttl", Sets("mqtt.max_session_expiry", session_milliseconds)),
    ("mqtt.retained_message_store.max_messages", Sets("mqtt.max_retained_messages", finite)),
    ("mqtt.retained_message_store.max_size_bytes", Sets("mqtt.max_retained_bytes", finite)),
    ("default_permissions.*", Only(&[".*"], "the first user may do everything; import definitions instead")),
    (
        "default_user_tags.administrator",
        Only(&["true"], "the first user is an administrator; import definitions instead"),
    ),
    ("definitions.import_backend", Only(&["local_filesystem", "local"], "definitions are read from a file")),
    (
        "management.disable_basic_auth management.restrictions.*",
        Only(&["false"], "the HTTP API cannot be restricted so"),
    ),
    (
        "prometheus.authentication.enabled",
        Only(&["false"], "switch this listener off, and scrape /metrics of the HTTP API"),
    ),
    ("TLS.crl_check", Only(&["false"], "set tls.crlfile instead")),
    ("auth_oauth2.require_exp", Only(&["true"], "tokens must expire")),
    ("auth_oauth2.scope_pattern_syntax", Only(&["wildcard"], "scopes cannot be regular expressions")),
    ("auth_oauth2.resource_server_type", Refused("the claim authorization_details is not read; use scopes")),
    ("TLS.password", Refused("the private key must not be encrypted; openssl pkey decrypts it")),
    ("default_users.*", Refused("import users as definitions instead")),
    ("credential_validator.*", Refused("passwords are not checked against rules")),
    ("trust_store.*", Refused("certificates are checked against authorities only")),
    ("*.hsts.policy", Refused("let a proxy add this header")),
    ("management.login_session_timeout", Refused("sessions of the console have a fixed length")),
    (
        "auth_oauth2.resource_servers.* auth_oauth2.oauth_providers.* auth_oauth2.default_oauth_provider",
        Refused("there is one provider and one resource server; write their keys directly below auth_oauth2"),
    ),
    ("default_user_tags.*", Nothing("the first user is an administrator")),
    ("stream.*", Nothing("streams have no such setting")),
    ("stomp.* web_stomp.*", Nothing("STOMP has no such setting")),
    ("mqtt.default_pass", Nothing("it is anonymous_login_pass in RabbitMQ 4")),
    ("password_hashing_module", Nothing("new passwords are hashed with Argon2id")),
    (
        "TLS.depth TLS.honor_* TLS.secure_renegotiate TLS.client_renegotiation TLS.reuse_sessions TLS.log_* \
         TLS.dh TLS.dhfile TLS.bypass_pem_cache",
        Nothing("the TLS library decides"),
    ),
    ("ssl_handshake_timeout mqtt.login_timeout", Nothing("amqp.handshake_timeout applies")),
    ("management.oauth_*", Nothing("the console signs on at auth_oauth2.issuer")),
    ("management.csp.* management.headers.*", Nothing("the console sets its own headers")),
    ("cluster_name", Nothing("use posthouse ctl set_cluster_name")),
    (
        "default_limits.* default_policies.*",
        Nothing("set limits and policies, or import them as definitions"),
    ),
    ("cluster_partition_handling.*", Nothing("the majority of the nodes always goes on")),
    (
        "cluster_formation.* distribution.* net_ticktime cluster_keepalive_interval queue_master_locator \
         queue_leader_locator",
        Nothing("clusters work in another way"),
    ),
    ("log.*", Nothing("the log goes to standard error")),
    ("deprecated_features.*", Nothing("no feature is deprecated")),
    (
        "tcp_listen_options.* *.tcp_listen_options.* num_acceptors.* *.num_acceptors.* listeners.startup_delay \
         management.listener.server.* *.backlog *.idle_timeout \
         *.inactivity_timeout *.request_timeout *.shutdown_timeout *.compress",
        Nothing("sockets need no tuning"),
    ),
    (
        "collect_statistics collect_statistics_interval management.rates_mode \
         management.sample_retention_policies.* management.disable_stats management_agent.*",
        Nothing("statistics are always collected"),
    ),
    (
        "vm_memory_* total_memory_* background_gc_* hipe_compile raft.* quorum_queue.* classic_queue.* \
         queue_index_* msg_store_* mnesia_*",
        Nothing("it tunes RabbitMQ's runtime or storage"),
    ),
];

pub(super) fn meaning_of(key: &str) -> Option<Meaning> {
    let option = super::tls::SETS.iter().find_map(|set| key.strip_prefix(set)?.strip_prefix('.'));
    let is_it = |pattern: &str| match pattern.strip_prefix("TLS.") {
        Some(pattern) => option.is_some_and(|option| matches(pattern, option)),
        _ => matches(pattern, key),
    };
    KEYS.iter().find(|(patterns, _)| patterns.split(' ').any(is_it)).map(|(_, meaning)| *meaning)
}

fn matches(pattern: &str, key: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(_), Some(_)) => key.contains(pattern.trim_matches('*')),
        (Some(end), _) => key.ends_with(end),
        (_, Some(start)) => key.starts_with(start),
        _ => key == pattern,
    }
}

fn same(value: &str) -> Option<String> {
    Some(value.to_owned())
}

fn finite(value: &str) -> Option<String> {
    (!matches!(value, "infinity" | "undefined")).then(|| value.to_owned())
}

fn milliseconds(value: &str) -> Option<String> {
    finite(value).filter(|value| value != "false").map(|value| value + "ms")
}

/// Only a majority can go on, so `pause_if_all_down` pauses a minority too. The setting refuses unknown values.
fn pauses(value: &str) -> Option<String> {
    same(match value {
        "pause_minority" | "pause_if_all_down" => "true",
        "ignore" | "autoheal" => "false",
        other => other,
    })
}

fn channels(value: &str) -> Option<String> {
    same(if value == "0" { "65535" } else { value })
}

fn format(value: &str) -> Option<String> {
    same(if value == "plaintext" { "text" } else { value })
}

fn session_seconds(value: &str) -> Option<String> {
    Some(finite(value).unwrap_or_else(|| u32::MAX.to_string()))
}

fn session_milliseconds(value: &str) -> Option<String> {
    value.parse::<u64>().map_or_else(|_| session_seconds(value), |ms| Some(ms.div_ceil(1_000).to_string()))
}
