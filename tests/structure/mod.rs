//! The layout of the sources: the lower folders of `node` must not use the upper ones.

mod binaries;
mod documents;
mod fail_points;
mod lines;
mod long_tests;
mod permissions;
mod platform;
mod profiles;
mod rebuilds;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The folders of all crates, by the names of their packages without `posthouse-`.
fn crates() -> BTreeMap<String, PathBuf> {
    let mut found = BTreeMap::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates")];
    while let Some(folder) = folders.pop() {
        if let Ok(manifest) = std::fs::read_to_string(folder.join("Cargo.toml")) {
            let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).unwrap();
            found.insert(name.trim_matches('"').trim_start_matches("posthouse-").to_owned(), folder);
        } else if folder.is_dir() {
            folders.extend(std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    found
}

/// A module's path within its crate.
type Module = Vec<String>;

/// Modules with their source, without tests.
fn modules(source: &Path) -> BTreeMap<Module, String> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![source.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.file_stem().is_some_and(|name| name.to_string_lossy().contains("test")) {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found
                    .insert(module_of(source, &path), without_tests(&std::fs::read_to_string(path).unwrap()));
            }
        }
    }
    found
}

fn module_of(source: &Path, file: &Path) -> Module {
    let path = file.with_extension("");
    let names = path.strip_prefix(source).unwrap().iter().map(|name| name.to_str().unwrap().to_owned());
    let mut module: Module = names.collect();
    module.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    module
}

/// A file without comments, and without the tests at its end.
fn without_tests(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let lines = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// Appends the paths of a `use` tree to `paths`, each after `prefix`.
fn expand(prefix: &str, tree: &str, paths: &mut Vec<String>) {
    let (mut depth, mut start) = (0, 0);
    for (at, character) in tree.char_indices().chain([(tree.len(), ',')]) {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = tree[start..at].trim();
                start = at + 1;
                match part.strip_suffix('}').and_then(|part| part.split_once('{')) {
                    Some((head, inner)) => expand(&format!("{prefix}{head}"), inner, paths),
                    None if part.is_empty() => {}
                    None => paths.push(format!("{prefix}{part}")),
                }
            }
            _ => {}
        }
    }
}

/// The modules of the same crate that a module names.
fn dependencies(module: &Module, text: &str, all: &BTreeMap<Module, String>) -> BTreeSet<Module> {
    let mut paths = Vec::new();
    for (at, _) in
        text.match_indices("use ").filter(|(at, _)| *at == 0 || text[..*at].ends_with(['\n', ' ', ')']))
    {
        expand("", text[at + 4..].split(';').next().unwrap_or_default(), &mut paths);
    }
    let is_path = |character: char| character.is_alphanumeric() || matches!(character, '_' | ':');
    let is_visibility = |at: usize| text[..at].ends_with("pub(in ");
    paths.extend(text.match_indices("crate::").filter(|(at, _)| !is_visibility(*at)).map(|(at, _)| {
        let path = &text[at..];
        path[..path.find(|character| !is_path(character)).unwrap_or(path.len())].to_owned()
    }));
    paths.iter().filter_map(|path| resolve(module, path, all)).filter(|other| other != module).collect()
}

/// The module that a path leads to; none for other crates and for the crate's root.
fn resolve(module: &Module, path: &str, all: &BTreeMap<Module, String>) -> Option<Module> {
    let mut names = path.split("::").peekable();
    let mut target = match *names.peek()? {
        "crate" => Module::new(),
        "super" | "self" => module.clone(),
        _ => return None,
    };
    for name in names {
        match name {
            "crate" | "self" => {}
            "super" => drop(target.pop()),
            name => target.push(name.trim().to_owned()),
        }
    }
    while !target.is_empty() && !all.contains_key(&target) {
        target.pop();
    }
    (!target.is_empty()).then_some(target)
}

#[test]
fn lower_folders_of_node_do_not_use_the_upper_ones() {
    const UPPER: [&str; 5] = ["broker", "actions", "lifecycle", "mqtt", "topics"];
    let is_forbidden = |from: &str, to: &str| match from {
        "queue" => UPPER.contains(&to) || ["store", "transfer"].contains(&to),
        "vhost" | "transfer" | "store" => UPPER.contains(&to),
        _ => false,
    };
    let mut all = modules(&crates()["node"].join("src"));
    all.extend(modules(&crates()["vhosts"].join("src")));
    let mut upward = Vec::new();
    for (module, text) in all.iter().filter(|(module, _)| !module.is_empty()) {
        let used = dependencies(module, text, &all).into_iter().filter(|to| is_forbidden(&module[0], &to[0]));
        upward.extend(used.map(|to| format!("{} uses {}", module.join("::"), to.join("::"))));
    }
    assert!(upward.is_empty(), "{upward:#?}");
}

#[test]
fn a_dependency_is_found_through_every_kind_of_path() {
    let crate_folder = tempfile::tempdir().unwrap();
    let write = |file: &str, text: &str| {
        let path = crate_folder.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    write("lib.rs", "mod a;\nmod d;\n");
    write("a.rs", "use crate::{\n    d,\n    a::b::{self, B},\n};\n");
    write("a/b.rs", "pub(super) use super::c::C;\n// use crate::d;\n");
    write("a/c.rs", "pub(in crate::a) fn f() { crate::a::g() }\n#[cfg(test)]\nmod tests { use crate::d; }\n");
    write("d.rs", "use std::fmt;\n");
    let all = modules(crate_folder.path());
    let used = |name: &str| {
        let module: Module = name.split("::").map(str::to_owned).collect();
        Vec::from_iter(dependencies(&module, &all[&module], &all).iter().map(|used| used.join("::")))
    };
    assert_eq!(["a", "a::b", "a::c"].map(used), [vec!["a::b", "d"], vec!["a::c"], vec!["a"]]);
}
