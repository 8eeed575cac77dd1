//! What cargo finds in the repository.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

fn binaries(manifest: &Path) -> Vec<Value> {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version=1", "--manifest-path"];
    let output = Command::new(env!("CARGO")).args(arguments).arg(manifest).output().unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    targets.filter(|target| target["kind"][0] == "bin").map(|bin| bin["name"].clone()).collect()
}

/// With a second one, `cargo run` and `cargo install --git` ask which is meant. The latter also finds packages outside
/// the workspace.
#[test]
fn the_broker_is_the_only_binary() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let clients = std::fs::read_dir(root.join("clients")).unwrap().map(|entry| entry.unwrap().path());
    let manifests =
        clients.chain([root]).map(|folder| folder.join("Cargo.toml")).filter(|path| path.exists());
    assert_eq!(manifests.flat_map(|manifest| binaries(&manifest)).collect::<Vec<_>>(), ["posthouse"]);
}
