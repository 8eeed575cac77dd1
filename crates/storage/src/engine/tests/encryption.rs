//! The simulations of the parent module once more: encrypted, and while keys rotate.

use std::cell::RefCell;
use std::ops::Range;

use super::*;
use crate::keys::ring_of;

thread_local! {
    /// The keys that the operator has, as in `ring_of`.
    static KEYS: RefCell<Range<u8>> = const { RefCell::new(0..0) };
}

pub(super) fn keys() -> Option<Keyring> {
    KEYS.with_borrow(|keys| (!keys.is_empty()).then(|| ring_of(keys.clone())))
}

pub(super) fn set_keys(keys: Range<u8>) {
    KEYS.set(keys);
}

/// The store learns of the key at once if it is encrypted, and else at its next start.
fn add_key(owner: &Owner) -> Result<(), StorageError> {
    KEYS.with_borrow_mut(|keys| keys.end += 1);
    owner.store.keys().map_or(Ok(()), |_| owner.store.change_keys(&keys().unwrap()))
}

/// Takes a turn. The operator throws the older keys away as soon as the store allows it.
fn rotate(owner: &Owner) -> Result<(), StorageError> {
    let Some(ring) = owner.store.keys() else { return Ok(()) };
    owner.store.rotate_to(owner, ring.newest().id())?;
    if !owner.store.is_rotating() && ring.newest().id() == keys().unwrap().newest().id() {
        KEYS.with_borrow_mut(|keys| keys.start = keys.end - 1);
    }
    Ok(())
}

fn finish_rotation(owner: &Owner) -> Result<(), StorageError> {
    for _ in 0..10_000 {
        rotate(owner)?;
        if !owner.store.is_rotating() {
            return Ok(());
        }
    }
    panic!("the rotation does not end");
}

/// Bodies are filled with dots.
fn files_with_plaintext(disk: &SimDisk) -> Vec<PathBuf> {
    // Most pages are reserved space, which `contains` passes quickly. They overlap by the length of a run.
    let is_plain = |bytes: &[u8]| {
        let mut pages = (0..bytes.len()).step_by(4096).map(|at| &bytes[at..bytes.len().min(at + 4096 + 12)]);
        pages.any(|page| page.contains(&b'.') && page.windows(12).any(|run| run == b"............"))
    };
    disk.contents().into_iter().filter(|(_, bytes)| is_plain(bytes)).map(|(path, _)| path).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if is_long() { 1_000 } else { 16 }, ..ProptestConfig::default() })]

    #[test]
    fn durable_state_survives_encryption_and_rotation(
        seed: u64,
        first_keys in 0u8..2,
        commands in prop::collection::vec((command(), 0..10), 1..50),
    ) {
        set_keys(0..first_keys);
        let mut disk = new_disk(seed);
        let (mut owner, _) = start(&disk, None);
        for (command, of_keys) in &commands {
            act(&owner, command).unwrap();
            match of_keys {
                0 => add_key(&owner).unwrap(),
                1..4 => rotate(&owner).unwrap(),
                _ => {}
            }
            owner.accounts_agree();
            match command {
                Command::Crash => owner = crash(&mut disk, owner),
                Command::Restart => owner = restart(&disk, owner),
                _ => {}
            }
            prop_assert!(first_keys == 0 || files_with_plaintext(&disk).is_empty());
        }
        add_key(&owner).unwrap();
        owner = crash(&mut disk, owner);
        finish_rotation(&owner).unwrap();
        crash(&mut disk, owner).accounts_agree();
        prop_assert_eq!(files_with_plaintext(&disk), Vec::<PathBuf>::new());
    }
}

/// Each operation of each kind fails once, in turn, while plain data is encrypted and the key is changed again.
#[test]
fn failure_at_any_place_of_a_rotation_loses_nothing() {
    for op in [Op::Create, Op::Write, Op::Sync, Op::Rename, Op::SyncDir] {
        for end in [crash as End, end_process] {
            for nth in (1..).filter(|nth| is_long() || *nth < 8 || nth % 11 == 0) {
                set_keys(0..0);
                let mut disk = new_disk(nth);
                let (owner, _) = start(&disk, None);
                script()[..15].iter().for_each(|command| act(&owner, command).unwrap());
                assert!(!files_with_plaintext(&disk).is_empty());
                add_key(&owner).unwrap();
                let owner = crash(&mut disk, owner);
                let before = disk.count(op);
                disk.fail(op, nth, Fault::Io);
                let _ = rotate(&owner).and_then(|()| add_key(&owner)).and_then(|()| finish_rotation(&owner));
                let reached = disk.count(op) >= before + nth;
                let owner = end(&mut disk, owner);
                finish_rotation(&owner).unwrap();
                crash(&mut disk, owner);
                assert_eq!(files_with_plaintext(&disk), Vec::<PathBuf>::new(), "{op:?} {nth}");
                if !reached {
                    break;
                }
            }
        }
    }
}

#[test]
fn missing_key_changes_nothing_and_is_no_damage() {
    set_keys(0..1);
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    script().iter().for_each(|command| act(&owner, command).unwrap());
    let disk = disk.crash();
    let before = disk.contents();
    for keys in [1..2, 0..0] {
        set_keys(keys);
        assert!(matches!(open(&disk), Err(StorageError::MissingKey { .. })));
        assert!(disk.contents() == before);
    }
    let refusal = owner.store.change_keys(&ring_of([5])).map_err(|error| error.to_string());
    assert!(refusal.is_err(), "a key that is in use cannot be dropped");
}

#[test]
fn altered_block_is_reported() {
    set_keys(0..1);
    let disk = new_disk(1);
    let (owner, _) = start(&disk, None);
    owner.enqueue(&[1], 3, 50, 0);
    owner.store.close(&owner).unwrap();
    let (path, bytes) =
        disk.contents().into_iter().find(|(path, _)| path.starts_with("/data/segments")).unwrap();
    for offset in 0..bytes.len() as u64 {
        disk.corrupt(&path, offset, 1);
        let (store, recovered) = open(&disk).unwrap();
        let chunk = recovered.queues[0].state.chunks().next().unwrap();
        let Source::Block(location) = &chunk.source else { panic!("{chunk:?}") };
        let read = store.segments().read(location, QueueId(1), chunk.first_seq);
        assert!(matches!(read, Err(StorageError::Corrupt { .. })), "{offset}: {read:?}");
        disk.corrupt(&path, offset, 1);
    }
}
