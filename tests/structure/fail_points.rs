//! No fail point may go untried. A test that names one waits for it, and so fails if it is never reached.

use std::path::Path;

use super::{crates, modules};

#[test]
fn every_fail_point_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tests: String = modules(root).into_values().collect();
    let mut untried = Vec::new();
    for folder in crates().into_values() {
        for text in modules(&folder.join("src")).into_values() {
            let points = text.split("reach(\"").skip(1).filter_map(|rest| rest.split('"').next());
            untried.extend(points.map(|point| format!("{point:?}")).filter(|point| !tests.contains(point)));
        }
    }
    assert!(untried.is_empty(), "no test names {}", untried.join(", "));
}
