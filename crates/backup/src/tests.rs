use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use posthouse_storage::keys::{Key, Keyring};

use crate::manifest::{File, Kind, Manifest, NodeImage};
use crate::target::{S3Settings, Target};
use crate::{Digest, Pruned, Repository, Upload};

const ONE: NonZeroUsize = NonZeroUsize::MIN;

fn open(dir: &Path, keys: &[u8]) -> Repository {
    let keys = Keyring::new(keys.iter().map(|byte| Key::new(&[*byte; 32])));
    Repository::create(&Target::Directory(dir.to_owned()), &S3Settings::default(), keys).unwrap()
}

fn add(upload: &mut Upload<'_>, id: &str, pieces: &[&str]) -> Manifest {
    let add = |piece: &&str| {
        let read = |buffer: &mut Vec<u8>| {
            buffer.extend_from_slice(piece.as_bytes());
            Ok(())
        };
        upload.add(Digest::of(piece.as_bytes()), piece.len() as u64, read).unwrap().unwrap()
    };
    let files = vec![File { kind: Kind::Segment(1), pieces: pieces.iter().map(add).collect() }];
    Manifest {
        id: id.to_owned(),
        images: vec![NodeImage { files, ..NodeImage::default() }],
        ..Manifest::default()
    }
}

fn back_up(
    repository: &Repository,
    id: &str,
    pieces: &[&str],
    change: impl FnOnce(&mut Manifest),
) -> Manifest {
    let mut upload = repository.upload("a").unwrap();
    let mut manifest = add(&mut upload, id, pieces);
    change(&mut manifest);
    upload.finish(&mut manifest).unwrap();
    manifest
}

fn problems(repository: &Repository, id: &str) -> Vec<String> {
    let problems = repository.verify(&repository.manifest(id).unwrap(), &mut HashSet::new(), &mut |_| {});
    problems.into_iter().map(|problem| problem.0).collect()
}

#[test]
fn only_new_pieces_are_written_and_only_unneeded_ones_are_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let repository = open(dir.path(), &[]);
    assert_eq!(back_up(&repository, "1", &["old", "kept"], |_| {}).written_bytes, 7);
    assert_eq!(back_up(&repository, "2", &["kept", "newer"], |_| {}).written_bytes, 5);
    back_up(&repository, "3", &["partial"], |manifest| manifest.missing.push("a node".into()));
    back_up(&repository, "0", &["foreign"], |manifest| manifest.broker = "another".into());
    let (unfinished, other) = (format!("objects/{}#1", Digest::of(b"")), "objects/README");
    [&unfinished, other].iter().for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
    let pruned = repository.prune("a", ONE, &|_| true).unwrap();
    assert_eq!(pruned, Pruned { backups: 1, bytes: 3, is_deferred: false, warning: None });
    assert_eq!(repository.ids().unwrap(), ["0", "2", "3"]);
    assert!(["0", "2", "3"].iter().all(|id| problems(&repository, id).is_empty()));
    assert_eq!([&unfinished, other].map(|name| dir.path().join(name).exists()), [false, true]);
}

#[test]
fn pruning_spares_what_a_running_backup_relies_on() {
    let dir = tempfile::tempdir().unwrap();
    let repository = open(dir.path(), &[]);
    back_up(&repository, "1", &["old"], |_| {});
    back_up(&repository, "2", &["new"], |_| {});
    let mut upload = repository.upload("b").unwrap();
    let mut manifest = add(&mut upload, "3", &["old"]);
    assert_eq!(
        repository.prune("a", ONE, &|_| true).unwrap(),
        Pruned { backups: 1, bytes: 0, is_deferred: true, warning: None }
    );
    upload.finish(&mut manifest).unwrap();
    assert_eq!(problems(&repository, "3"), [""; 0]);
}

#[test]
fn backup_whose_object_has_gone_gets_no_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let repository = open(dir.path(), &[]);
    back_up(&repository, "1", &["piece"], |_| {});
    let mut upload = repository.upload("a").unwrap();
    let mut manifest = add(&mut upload, "2", &["piece"]);
    std::fs::remove_file(dir.path().join(format!("objects/{}", Digest::of(b"piece")))).unwrap();
    assert!(upload.finish(&mut manifest).unwrap_err().0.ends_with("was deleted during the backup"));
    assert_eq!(repository.ids().unwrap(), ["1"]);
    assert!(problems(&repository, "1")[0].ends_with("is missing"));
}

#[test]
fn damage_is_named_and_stops_a_pruning() {
    for keys in [&[][..], &[1]] {
        let dir = tempfile::tempdir().unwrap();
        let repository = open(dir.path(), keys);
        let name = back_up(&repository, "1", &["piece"], |_| {}).pieces().next().unwrap().name.clone();
        let (object, manifest) = (dir.path().join("objects").join(&name), dir.path().join("backups/1.json"));
        let mut bytes = std::fs::read(&object).unwrap();
        assert_eq!(bytes == b"piece" || name == Digest::of(b"piece").to_string(), keys.is_empty());
        bytes[0] ^= 1;
        std::fs::write(&object, bytes).unwrap();
        assert!(problems(&repository, "1")[0].contains(&format!("{name} is damaged")));
        assert_eq!(problems(&open(dir.path(), &[2]), "1")[0].contains("needs the key"), !keys.is_empty());
        std::fs::write(&manifest, std::fs::read_to_string(&manifest).unwrap().replace(":0,", ":1,")).unwrap();
        assert!(repository.prune("a", ONE, &|_| true).unwrap_err().0.contains("1.json is damaged"));
        assert!(object.exists());
    }
}

#[test]
fn next_backup_mends_a_damaged_object() {
    let dir = tempfile::tempdir().unwrap();
    let repository = open(dir.path(), &[]);
    back_up(&repository, "1", &["piece", "sound"], |_| {});
    std::fs::write(dir.path().join(format!("objects/{}", Digest::of(b"piece"))), "peace").unwrap();
    assert_eq!(back_up(&repository, "2", &["piece", "sound", "piece"], |_| {}).written_bytes, 5);
    assert!(["1", "2"].iter().all(|id| problems(&repository, id).is_empty()));
}

#[test]
fn backup_that_lacks_an_object_replaces_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let repository = open(dir.path(), &[]);
    back_up(&repository, "1", &["old"], |_| {});
    back_up(&repository, "2", &["new"], |_| {});
    std::fs::remove_file(dir.path().join(format!("objects/{}", Digest::of(b"new")))).unwrap();
    assert_eq!(repository.prune("a", ONE, &|_| true).unwrap(), Pruned::default());
}

#[test]
fn objects_are_private_and_count_once_they_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let (repository, objects) = (open(dir.path(), &[]), dir.path().join("objects"));
    assert_eq!(objects.metadata().unwrap().mode() & 0o777, 0o700);
    let mut upload = repository.upload("a").unwrap();
    std::fs::remove_dir(&objects).and_then(|()| std::fs::write(&objects, "")).unwrap();
    let mut manifest = add(&mut upload, "1", &["piece"]);
    assert_eq!(upload.progress(), (0, 0));
    assert!(upload.finish(&mut manifest).unwrap_err().0.starts_with("cannot write"));
}

#[test]
fn ids_sort_by_time_and_newer_manifests_are_refused() {
    assert_eq!(Manifest::id_at(1_798_578_493_042), "20261229T210813.042Z");
    assert!(Manifest::decode(br#"{"format":3}"#).unwrap_err().starts_with("has format 3"));
}
