//! Images that are taken while queues change, and restored on another disk.

use std::collections::BTreeSet;

use super::*;
use crate::engine::restoring::restore_messages;
use crate::segment::SegmentId;

struct Taken {
    image: Image,
    deleted: BTreeSet<u64>,
}

impl StoredImage for Taken {
    fn read(
        &self,
        part: Part,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        let (_, length) = self.image.parts().into_iter().find(|(known, _)| *known == part).unwrap();
        let mut bytes = Vec::new();
        match part {
            Part::Segment(file) => self.image.read_checked(file, &mut bytes)?,
            _ => self.image.read(part, 0..length, &mut bytes)?,
        }
        bytes.chunks(1000).try_for_each(sink)
    }

    fn new_id(&self, queue: QueueId) -> Option<QueueId> {
        (!self.deleted.contains(&queue.0)).then_some(queue)
    }

    fn has(&self, _: SegmentId) -> bool {
        true
    }
}

fn restore(owner: &Owner, taken: &Taken, appended: &[Appended]) -> Owner {
    let (disk, dir) = (new_disk(1), Path::new(DIR));
    disk.create_dir_all(&dir.join("segments")).unwrap();
    restore_messages(&with_keys(disk.clone(), encryption::keys()), dir, &[taken], appended, &|_, _| {
        Ok(Amendments::default())
    })
    .unwrap();
    let (restored, recovered) = start(&disk.crash(), Some(owner));
    assert!(!recovered.clean);
    restored.accounts_agree();
    restored
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn restored_image_is_the_state_at_its_end(
        seed: u64,
        keys in 0u8..2,
        [before, during] in prop::array::uniform2(prop::collection::vec(command(), 0..30)),
    ) {
        encryption::set_keys(0..keys);
        let (owner, _) = start(&new_disk(seed), None);
        before.iter().for_each(|command| act(&owner, command).unwrap());
        let image = owner.store.begin_image(&owner, BTreeSet::new(), &|_| true).unwrap();
        let during = during.iter().filter(|command| !matches!(command, Command::Replace));
        during.for_each(|command| act(&owner, command).unwrap());
        image.end(true).unwrap();
        // It would delete files if they were not pinned.
        act(&owner, &Command::Checkpoint).unwrap();
        let taken = Taken { image, deleted: (0..400).filter(|id| owner.was_deleted(*id)).collect() };
        let restored = restore(&owner, &taken, &[]);
        owner.check(owner.store.wal().durable(), &restored);
        prop_assert_eq!(owner.unsettled(), restored.unsettled());
    }
}

#[test]
fn only_new_messages_count_after_the_mark() {
    let (owner, _) = start(&new_disk(1), None);
    owner.enqueue(&[1], 10, 100, 0);
    owner.settle(1, 0, 2);
    let image = owner.store.begin_image(&owner, BTreeSet::new(), &|_| true).unwrap();
    owner.settle(1, 0, 3);
    owner.transfer(1, 2, 0, 4);
    image.end(false).unwrap();
    assert_eq!(restore(&owner, &Taken { image, deleted: BTreeSet::new() }, &[]).unsettled(), 8 + 4);
}

#[test]
fn open_transaction_comes_with_its_messages_after_the_mark() {
    let (owner, _) = start(&new_disk(1), None);
    let image = owner.store.begin_image(&owner, BTreeSet::new(), &|_| true).unwrap();
    // A group's offset, and a range that is not decided.
    [8, 10].into_iter().for_each(|kind| owner.note(1, kind, Some(1)));
    owner.enqueue(&[1], 2, 100, 0);
    image.end(false).unwrap();
    assert_eq!(restore(&owner, &Taken { image, deleted: BTreeSet::new() }, &[]).keys_of_notes(1), [10]);
}

#[test]
fn replaced_replica_spoils_the_image_and_a_dropped_one_pins_nothing() {
    let (owner, _) = start(&new_disk(1), None);
    (0..9).for_each(|_| owner.enqueue(&[1], 10, 500, 0));
    let image = owner.store.begin_image(&owner, BTreeSet::new(), &|_| true).unwrap();
    owner.purge(1);
    owner.store.replace(&owner, || {}).unwrap();
    assert!(matches!(image.end(true), Err(StorageError::Image(_))));
    assert!(owner.store.segments().retired().is_empty());
    drop(image);
    assert!(!owner.store.segments().retired().is_empty());
    owner.store.wal().journals().each(|_| panic!("the journal has not ended"));
}
