//! The tests that `rabbitmq_http_client` was published with: those of its blocking client, of everything that the
//! broker has.
//!
//! `published` leads to their sources, which `clients/lib/install.py` finds. The address of the API is in `API`,
//! and the URI of AMQP in `AMQP`.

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
#[path = "../published/blocking_queue_federation_tests.rs"]
mod federation;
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
#[path = "../published/blocking_dynamic_shovel_tests.rs"]
mod shovels;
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

    pub fn amqp_endpoint_with_vhost(name: &str) -> String {
        std::env::var("AMQP").expect("AMQP has the broker's URI") + name
    }

    pub fn amqp10_endpoint_with_vhost(name: &str) -> String {
        amqp_endpoint_with_vhost(&format!("?hostname=vhost:{name}"))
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

    /// RabbitMQ shows new objects after some time. Posthouse does at once, but for the state of links.
    pub fn await_metric_emission(_ms: u64) {
        let (endpoint, began) = (endpoint(), std::time::Instant::now());
        let client = Client::new(&endpoint, USERNAME, PASSWORD);
        let defined = || client.list_runtime_parameters_of_component("shovel").expect("parameters").len();
        while client.list_shovels().expect("shovels").len() < defined() {
            assert!(began.elapsed().as_secs() < 60, "the shovels are not listed");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }

    pub fn await_queue_metric_emission() {}
}
