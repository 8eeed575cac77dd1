//! The profiles of Cargo that inherit from `release` also inherit its exceptions for single crates.

use std::collections::BTreeMap;

/// The crates that a profile names, with their settings.
fn exceptions(profile: &str) -> BTreeMap<&'static str, &'static str> {
    let heading = format!("[profile.{profile}.package]");
    let lines = include_str!("../../Cargo.toml").lines().skip_while(|line| *line != heading).skip(1);
    lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(" = ")).collect()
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
