//! A test that is left to long runs must be reported as ignored, not as passed.

use std::path::Path;

use super::modules;

#[test]
fn no_test_passes_early_outside_long_runs() {
    let guards = ["LONG\").is_none()", "if !is_long()", "() {\n    if is_long()"];
    let all = modules(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(all.values().any(|text| text.contains("#[ignore = \"long: ")));
    for (module, text) in all.iter().filter(|(module, _)| module.first().is_some_and(|it| it != "structure"))
    {
        assert!(!guards.iter().any(|guard| text.contains(guard)), "{module:?} should use #[ignore]");
    }
}
