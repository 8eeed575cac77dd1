//! The rules of access are in `node`, and every protocol is tried against them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Module, crates, modules};

/// The modules of `net` and of all servers. Each path begins with `net` or with the name of the protocol.
fn server() -> BTreeMap<Module, String> {
    let mut found = BTreeMap::new();
    for (name, folder) in crates().into_iter().filter(|(name, _)| name == "net" || name.ends_with("-server"))
    {
        for (mut module, text) in modules(&folder.join("src")) {
            module.insert(0, name.trim_end_matches("-server").to_owned());
            found.insert(module, text);
        }
    }
    found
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
