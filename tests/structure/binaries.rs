//! What cargo finds in the workspace.

use std::process::Command;

use serde_json::Value;

/// With a second one, `cargo run` and `cargo install --git` ask which is meant.
#[test]
fn the_broker_is_the_only_binary() {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version=1"];
    let output = Command::new(env!("CARGO")).args(arguments).output().unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    let binaries: Vec<_> =
        targets.filter(|target| target["kind"][0] == "bin").map(|bin| &bin["name"]).collect();
    assert_eq!(binaries, ["posthouse"]);
}
