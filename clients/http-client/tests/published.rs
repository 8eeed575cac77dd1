//! The tests that `rabbitmq_http_client` was published with: those of its blocking client, of everything that the
//! broker has.
//!
//! `published` leads to their sources, which `clients/lib/install.py` finds. The address of the API is in `API`.

#[rustfmt::skip]
#[path = "../published/blocking_auth_attempts_tests.rs"]
mod auth_attempts;
#[rustfmt::skip]
#[path = "../published/blocking_binding_tests.rs"]
mod bindings;
#[rustfmt::skip]
#[path = "../published/blocking_channel_tests.rs"]
mod channels;
#[rustfmt::skip]
#[path = "../published/blocking_cluster_metadata_tests.rs"]
mod cluster_metadata;
#[rustfmt::skip]
#[path = "../published/blocking_connection_tests.rs"]
mod connections;
#[rustfmt::skip]
#[path = "../published/blocking_consumer_tests.rs"]
mod consumers;
#[rustfmt::skip]
#[path = "../published/blocking_definitions_tests.rs"]
mod definitions;
#[rustfmt::skip]
#[path = "../published/blocking_deprecated_feature_tests.rs"]
mod deprecated_features;
#[rustfmt::skip]
#[path = "../published/blocking_exchange_tests.rs"]
mod exchanges;
#[rustfmt::skip]
#[path = "../published/blocking_feature_flag_tests.rs"]
mod feature_flags;
#[rustfmt::skip]
#[path = "../published/blocking_health_checks_tests.rs"]
mod health_checks;
#[rustfmt::skip]
#[path = "../published/blocking_message_tests.rs"]
mod messages;
#[rustfmt::skip]
#[path = "../published/blocking_node_tests.rs"]
mod nodes;
#[rustfmt::skip]
#[path = "../published/blocking_overview_tests.rs"]
mod overview;
#[rustfmt::skip]
#[path = "../published/blocking_permission_tests.rs"]
mod permissions;
#[rustfmt::skip]
#[path = "../published/blocking_policy_tests.rs"]
mod policies;
#[rustfmt::skip]
#[path = "../published/blocking_queue_tests.rs"]
mod queues;
#[rustfmt::skip]
#[path = "../published/blocking_leader_rebalancing_tests.rs"]
mod rebalancing;
#[rustfmt::skip]
#[path = "../published/blocking_runtime_parameter_tests.rs"]
mod runtime_parameters;
#[rustfmt::skip]
#[path = "../published/blocking_stream_consumer_tests.rs"]
mod stream_consumers;
#[rustfmt::skip]
#[path = "../published/blocking_stream_publisher_tests.rs"]
mod stream_publishers;
#[rustfmt::skip]
#[path = "../published/blocking_stream_tests.rs"]
mod streams;
#[rustfmt::skip]
#[path = "../published/blocking_user_limit_tests.rs"]
mod user_limits;
#[rustfmt::skip]
#[path = "../published/blocking_user_tests.rs"]
mod users;
#[rustfmt::skip]
#[path = "../published/blocking_virtual_host_limit_tests.rs"]
mod vhost_limits;
#[rustfmt::skip]
#[path = "../published/blocking_virtual_host_tests.rs"]
mod vhosts;
#[rustfmt::skip]
#[path = "../published/blocking_whoami_tests.rs"]
mod whoami;

/// Replaces the tests' own helpers, which have a fixed address and need an AMQP client.
mod test_helpers {
    use rabbitmq_http_client::blocking_api::Client;

    pub const USERNAME: &str = "guest";
    pub const PASSWORD: &str = "guest";

    pub fn endpoint() -> String {
        let address = std::env::var("API").expect("API has the address of the HTTP API");
        format!("http://{address}/api")
    }

    fn version() -> String {
        Client::new(&endpoint(), USERNAME, PASSWORD).server_version().expect("the broker says its version")
    }

    pub fn rabbitmq_version_is_at_least(major: u32, minor: u32, patch: u32) -> bool {
        let version = version();
        let parts: Vec<u32> = version.split('.').map(|part| part.parse().expect("a number")).collect();
        parts >= vec![major, minor, patch]
    }

    pub fn testing_against_version(wanted: &str) -> bool {
        version() == wanted
    }

    pub fn expected_stable_version_feature_flag() -> Option<&'static str> {
        Some("rabbitmq_4.3.0")
    }

    // RabbitMQ shows new objects after some time. Posthouse does at once.
    pub fn await_metric_emission(_ms: u64) {}

    pub fn await_queue_metric_emission() {}
}
