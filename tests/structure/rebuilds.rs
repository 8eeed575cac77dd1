//! A change to one feature or protocol must not rebuild the core or the other protocols.

use std::collections::BTreeSet;

use super::crates;

const PROTOCOLS: [&str; 7] = ["amqp", "amqp10", "kafka", "mqtt", "openwire", "stomp", "stream"];

/// The crates that are built again when the named one changes, without their unit tests.
fn rebuilt_by(changed: &str) -> BTreeSet<String> {
    let mut users = BTreeSet::new();
    let mut unvisited = vec![changed.to_owned()];
    while let Some(used) = unvisited.pop() {
        for (name, folder) in crates() {
            let manifest = std::fs::read_to_string(folder.join("Cargo.toml")).unwrap();
            let lines = manifest.lines().take_while(|line| *line != "[dev-dependencies]");
            let mut names = lines.filter_map(|line| line.strip_prefix("posthouse-")?.split_once([' ', '.']));
            if names.any(|(dependency, _)| dependency == used) && users.insert(name.clone()) {
                unvisited.push(name);
            }
        }
    }
    assert!(users.contains("posthouse"), "the binary does not use {changed}");
    users
}

fn core_and_servers_rebuilt_by(changed: &str) -> Vec<String> {
    rebuilt_by(changed).into_iter().filter(|name| name == "node" || name.ends_with("-server")).collect()
}

#[test]
fn background_features_rebuild_neither_node_nor_a_protocol() {
    for feature in ["tiering", "backup", "upkeep", "databases", "runtime"] {
        assert_eq!(core_and_servers_rebuilt_by(feature), [""; 0], "{feature}");
    }
}

#[test]
fn protocol_rebuilds_neither_node_nor_another_protocol() {
    for protocol in PROTOCOLS {
        let expected = [format!("{protocol}-server")];
        assert_eq!(core_and_servers_rebuilt_by(&expected[0]), [""; 0], "{protocol}");
        assert_eq!(core_and_servers_rebuilt_by(protocol), expected);
    }
}
