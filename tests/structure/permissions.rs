//! The rules of access are in `node`, and every protocol is tried against them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{Module, modules};

fn server() -> BTreeMap<Module, String> {
    modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/server/src"))
}

#[test]
fn server_names_no_permission() {
    let mut naming = server();
    naming.retain(|_, text| text.split(|it: char| !it.is_alphanumeric()).any(|word| word == "Permission"));
    assert!(naming.is_empty(), "expected an Operation for Client::check in {:?}", naming.keys());
}

#[test]
fn every_protocol_is_in_the_table_of_access() {
    let (table, modules) = (include_str!("../access/table.rs"), server());
    let mut folders = BTreeSet::from_iter(modules.keys().filter(|it| it.len() > 1).map(|it| it[0].as_str()));
    folders.retain(|folder| !table.contains(&format!("fn by_{folder}()")));
    assert_eq!(folders, ["net"].into(), "the folders of server without a test in tests/access/table.rs");
}
