//! The profiles of Cargo that inherit from `release` also inherit its exceptions for single crates.

use std::collections::BTreeMap;

/// The keys and values of a table in the workspace's manifest.
fn table(name: &str) -> BTreeMap<&'static str, &'static str> {
    let heading = format!("[{name}]");
    let lines = include_str!("../../Cargo.toml").lines().skip_while(|line| *line != heading).skip(1);
    lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(" = ")).collect()
}

/// The crates that a profile names, with their settings.
fn exceptions(profile: &str) -> BTreeMap<&'static str, &'static str> {
    table(&format!("profile.{profile}.package"))
}

#[test]
fn release_optimises_every_crate_and_keeps_the_symbols() {
    let release = table("profile.release");
    assert_ne!(release["opt-level"], "0");
    assert!(exceptions("release").values().all(|settings| !settings.contains("opt-level = 0")));
    assert_eq!(exceptions("release")["aws-lc-sys"], "{ opt-level = 3 }", "it would lack its fast curves");
    assert!(!release.contains_key("strip"));
}

#[test]
fn dist_and_small_optimise_all_crates_alike() {
    let release = exceptions("release");
    assert!(!release.is_empty());
    for (profile, level) in [("dist", "{ opt-level = 3 }"), ("small", r#"{ opt-level = "z" }"#)] {
        let mut all = release.clone();
        all.extend(exceptions(profile));
        all.retain(|_, settings| *settings != level);
        assert!(all.is_empty(), "{profile} inherits {all:?}");
    }
}
