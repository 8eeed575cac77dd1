//! Damage in the store's file or in its spare.

use std::fs;
use std::os::unix::fs::FileExt;

use super::*;

fn open(path: &Path) -> Result<MetaStore, MetaError> {
    MetaStore::open(path, Arc::new(|why: &str| panic!("{why}")))
}

fn bind(store: &MetaStore, key: &str, bytes: usize) {
    store.store(vec![MetaOp::Put { table: MetaTable::Bindings, key: key.into(), value: vec![7; bytes] }]);
    store.flush().unwrap();
}

fn keys(store: &MetaStore) -> Vec<String> {
    store
        .scan(MetaTable::Bindings)
        .unwrap()
        .into_iter()
        .map(|(key, _)| String::from_utf8(key).unwrap())
        .collect()
}

/// Flips a bit wherever the file has the key `orders`.
fn flip(path: &Path) {
    let file = fs::File::options().write(true).open(path).unwrap();
    for (at, _) in fs::read(path).unwrap().windows(6).enumerate().filter(|(_, run)| run == b"orders") {
        file.write_all_at(b"n", at as u64).unwrap();
    }
}

fn with_spare(dir: &Path) -> (MetaStore, std::path::PathBuf) {
    let path = dir.join("meta.redb");
    let store = open(&path).unwrap();
    store.keep_spare().unwrap();
    bind(&store, "orders", 1);
    (store, path)
}

#[test]
fn damage_without_a_spare_is_reported_and_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("meta.redb");
    let store = open(&path).unwrap();
    bind(&store, "orders", 1);
    assert!(store.verify().unwrap().bytes > 0 && !store.is_damaged());
    flip(&path);
    assert!(matches!(store.verify(), Err(MetaError::Damaged { .. })) && store.is_damaged());
    drop(store);
    assert!(matches!(open(&path), Err(MetaError::Damaged { .. })));
}

#[test]
fn running_store_repairs_either_file_from_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let (store, path) = with_spare(dir.path());
    for damaged in [&path, &spare::path_of(&path), &path] {
        // Enough to use up the spare's room.
        (0..8).for_each(|_| bind(&store, "large", 100_000));
        store.store(vec![MetaOp::Delete { table: MetaTable::Bindings, key: "large".into() }]);
        store.flush().unwrap();
        assert!(fs::metadata(spare::path_of(&path)).unwrap().len() < 500_000);
        assert_eq!(store.verify().unwrap().repaired, None);
        flip(damaged);
        assert!(store.verify().unwrap().repaired.unwrap().contains(damaged.to_str().unwrap()));
        assert_eq!(keys(&store), ["orders"]);
    }
    drop(store);
    [&path, &spare::path_of(&path)].into_iter().for_each(|path| flip(path));
    assert!(matches!(open(&path), Err(MetaError::Damaged { .. })), "a part of the spare is no spare");
}

#[test]
fn no_flipped_bit_truncation_or_older_file_loses_a_commit() {
    let (dir, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, path) = with_spare(dir.path());
    let older = fs::read(&path).unwrap();
    bind(&store, "returns", 1);
    let (sound, spare) = (fs::read(&path).unwrap(), fs::read(spare::path_of(&path)).unwrap());
    let pages = (4096..sound.len()).step_by(4096).filter(|at| sound[*at] != 0).take(12);
    let flipped = (8..32).chain(pages.flat_map(|at| [at, at + 2, at + 7, at + 40])).map(|at| {
        let mut wrong = sound.clone();
        wrong[at] ^= 1;
        wrong
    });
    let path = killed.path().join("meta.redb");
    for wrong in flipped.chain([older, Vec::new(), sound[..5000].to_vec()]) {
        fs::write(&path, wrong).unwrap();
        fs::write(spare::path_of(&path), &spare).unwrap();
        assert_eq!(keys(&open(&path).unwrap()), ["orders", "returns"]);
    }
}

#[test]
fn crash_between_the_two_halves_of_a_commit_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (store, path) = with_spare(dir.path());
    let header = fs::read(spare::path_of(&path)).unwrap()[..512].to_vec();
    bind(&store, "returns", 5000);
    drop(store);
    let spare = fs::File::options().write(true).open(spare::path_of(&path)).unwrap();
    spare.write_all_at(&header, 0).and_then(|()| spare.write_all_at(&[0; 512], 2048)).unwrap();
    assert!(find_damage(&path).is_none());
    assert_eq!(keys(&open(&path).unwrap()), ["orders", "returns"]);
}
