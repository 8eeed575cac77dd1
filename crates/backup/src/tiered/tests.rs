use std::fs;
use std::num::NonZeroUsize;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::*;
use crate::Repository;
use crate::manifest::Manifest;

const DELETE_AFTER: Duration = Duration::from_millis(100);
const PERIOD: Duration = Duration::from_secs(60);
const OWN: Run = Run { owner: 1, number: 1 };

struct Site {
    dir: TempDir,
    tier: Tier,
    sweeper: Sweeper,
    census: Census,
    now_ms: u64,
}

fn name(owner: u64, id: u64) -> Name {
    Name { owner, stream: 2, first: 3, end: 4, id }
}

impl Site {
    /// Has objects with these owners and ids.
    fn with(objects: &[(u64, u64)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let tier = Tier::open(&Target::Directory(dir.path().into()), &S3Settings::default(), true).unwrap();
        for &(owner, id) in objects {
            tier.upload(Packing::new(name(owner, id), None), &|| true, || {}).unwrap();
        }
        let census = Census { owner: OWN.owner, runs: [OWN.number].into(), ..Census::default() };
        let site = Self { dir, tier, sweeper: Sweeper::default(), census, now_ms: 0 };
        site.hold(OWN, 0, &[]);
        site
    }

    fn hold(&self, run: Run, periods_ago: u32, ids: &[u64]) {
        self.tier.hold(run, "node n".to_owned(), PERIOD, ids.to_vec()).unwrap();
        let path = self.dir.path().join(format!("holds/broker-{:016x}-{:016x}", run.owner, run.number));
        fs::File::open(path).unwrap().set_modified(SystemTime::now() - PERIOD * periods_ago).unwrap();
    }

    /// Gives the stream of all objects these offsets and objects.
    fn set_stream(&mut self, offsets: Range<u64>, objects: &[u64]) {
        self.census.recorded = objects.iter().copied().collect();
        let objects = self.census.recorded.clone();
        self.census.streams.insert(2, StreamCensus { floor: offsets.start, end: offsets.end, objects });
    }

    fn sweep_after(&mut self, ms: u64) -> Result<Option<Swept>> {
        self.now_ms += ms;
        self.census.decided = self.tier.claims()?.into_iter().filter(|it| self.census.decides(it)).collect();
        self.census.unaccounted = self.tier.unaccounted(OWN.owner)?;
        self.sweeper.sweep(&self.tier, self.census.clone(), self.now_ms, DELETE_AFTER)
    }

    /// Returns the ids that are left after a long time.
    fn survivors(&mut self) -> Vec<u64> {
        (0..3).for_each(|_| _ = self.sweep_after(1000));
        let mut ids = BTreeSet::new();
        (1..4)
            .for_each(|owner| self.tier.each_object(owner, &mut |name, _| _ = ids.insert(name.id)).unwrap());
        ids.into_iter().collect()
    }
}

#[test]
fn bytes_are_fixed() {
    let mut object = Packing::new(name(1, 5), None);
    assert_eq!(object.push(b"ab"), 16..26);
    let (handle, bytes) = object.finish();
    assert_eq!(bytes, b"PHTO\x01\0\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\xca\x0e\xf8\x05ab");
    let numbers = [1, 2, 3, 4, 5, 26].map(u64::to_le_bytes);
    assert_eq!(handle.encode(), [&[1], numbers.as_flattened(), &[0; 4]].concat());
    assert_eq!(Handle::decode_all(&handle.encode().repeat(2)), Some(vec![handle; 2]));
    let path = "streams/0000000000000001/2-00000000000000000003-00000000000000000004-0000000000000005";
    assert_eq!(handle.name.to_string(), path);
    let list = list::List { lifetime_ms: 2, about: "n".to_owned(), numbers: vec![3] };
    assert_eq!(
        list.encode(),
        b"PHTL\x01\0\0\0\x02\0\0\0\0\0\0\0\x01\0\0\0n\x03\0\0\0\0\0\0\0\x17\x8b\x81\x82"
    );
}

#[test]
fn every_change_of_an_object_is_noticed() {
    for key in [None, Some(Arc::new(Key::new(&[1; 32])))] {
        let mut object = Packing::new(name(1, 5), key.clone());
        ["first", "", "last"].iter().for_each(|unit| _ = object.push(unit.as_bytes()));
        let (handle, bytes) = object.finish();
        let is_sound = |handle, bytes: &[u8]| format::check(&handle, key.as_deref(), bytes).is_ok();
        assert!(is_sound(handle, &bytes) && !is_sound(Handle { name: name(1, 6), ..handle }, &bytes));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(!is_sound(handle, &changed) && !is_sound(handle, &bytes[..at]), "byte {at}");
        }
    }
}

#[test]
fn damage_costs_only_its_unit_and_is_named() {
    let (site, keys) = (Site::with(&[]), Keyring::new([Key::new(&[1; 32])]));
    let mut object = Packing::new(name(1, 5), keys.as_ref().map(Keyring::newest));
    let units = ["a", "b", "c"].map(|unit| object.push(unit.as_bytes()));
    let handle = site.tier.upload(object, &|| true, || {}).unwrap();
    let read = |keys, from: usize| {
        let (sender, receiver) = mpsc::channel();
        site.tier.read(&handle, keys, units[from..].to_vec(), Box::new(move |all| sender.send(all).unwrap()));
        let shown = receiver.recv().unwrap().into_iter().map(|unit| match unit {
            Ok(content) => String::from_utf8(content).unwrap(),
            Err(ObjectError { text, is_lasting }) => {
                text.strip_prefix(&site.tier.place(handle.name)).filter(|_| is_lasting).unwrap().to_owned()
            }
        });
        shown.collect::<Vec<_>>()
    };
    assert_eq!(read(keys.as_ref(), 1), ["b", "c"]);
    assert!(read(None, 2)[0].starts_with(" needs the encryption key"));
    let path = site.dir.path().join(handle.name.to_string());
    let mut bytes = fs::read(&path).unwrap();
    bytes[24] ^= 1;
    fs::write(&path, &bytes[..114]).unwrap();
    assert_eq!(read(keys.as_ref(), 0), [" is damaged at byte 16", "b", " is damaged at byte 114"]);
    assert_eq!(read(keys.as_ref(), 2), [" is damaged at byte 114"]);
    assert!(site.tier.check_present(&[handle]).is_err());
    fs::remove_file(path).unwrap();
    assert_eq!(read(keys.as_ref(), 2), [" is missing"]);
}

#[test]
fn only_own_objects_that_nobody_needs_are_deleted() {
    let mut site = Site::with(&[(1, 10), (1, 11), (1, 12), (1, 13), (2, 20), (2, 21)]);
    (site.census.recorded, site.census.folders, site.census.pending) =
        ([10, 20, 99].into(), [1, 2].into(), [11].into());
    site.hold(Run { owner: 2, number: 7 }, 1000, &[12]);
    assert_eq!(site.survivors(), [10, 11, 12, 20, 21]);
    assert_eq!(site.sweep_after(0).unwrap().unwrap().missing, [99].into());
    assert!(site.tier.release("broker-0000000000000001", 1).unwrap_err().0.contains("lately"));
    site.tier.release("broker-0000000000000002", 1).unwrap();
    assert_eq!(site.survivors(), [10, 11, 20]);
    // It was not gone after all.
    site.hold(Run { owner: 2, number: 8 }, 1000, &[]);
    site.census.recorded.clear();
    assert_eq!(site.survivors(), [11, 20]);
}

#[test]
fn claim_ends_only_if_its_own_broker_knows_what_became_of_the_upload() {
    let (earlier, foreign) = (Run { number: 2, ..OWN }, Run { owner: 2, number: 3 });
    let uploads = [(OWN, 10), (OWN, 11), (earlier, 12), (earlier, 13), (foreign, 20)];
    let mut site = Site::with(&uploads.map(|(run, id)| (run.owner, id)));
    uploads.iter().for_each(|(run, id)| site.tier.claim(*run, *id).unwrap());
    (site.census.recorded, site.census.pending) = ([11, 12, 20].into(), [11].into());
    let claimed = |site: &Site| BTreeSet::from_iter(site.tier.claims().unwrap().iter().map(|it| it.id));
    site.hold(earlier, 1, &[]);
    assert_eq!((site.survivors().len(), claimed(&site).len()), (5, 5));
    site.hold(earlier, 5, &[]);
    assert_eq!((site.survivors(), claimed(&site)), (vec![11, 12, 13, 20], [11, 13, 20].into()));
    assert_eq!(site.sweep_after(0).unwrap().unwrap().abandoned_bytes, 16, "one empty object");
    site.tier.release("uploads-0000000000000001", 1).unwrap();
    assert_eq!((site.survivors(), claimed(&site)), (vec![11, 12, 20], [11, 20].into()));
    site.hold(foreign, 5, &[]);
    site.tier.release("broker-0000000000000002", 1).unwrap();
    assert_eq!(claimed(&site), [11].into());
}

#[test]
fn time_counts_from_the_last_need_and_over_restarts() {
    let mut site = Site::with(&[(1, 10)]);
    let mut deleted = |ms, is_needed: bool, is_restarted| {
        site.census.recorded = is_needed.then_some(10).into_iter().collect();
        if is_restarted {
            site.sweeper = Sweeper::default();
        }
        site.sweep_after(ms).unwrap().unwrap().deleted
    };
    assert_eq!([deleted(0, false, false), deleted(500, true, false), deleted(500, false, false)], [0; 3]);
    assert_eq!([deleted(99, false, false), deleted(2, false, true), deleted(0, false, false)], [0, 0, 1]);
}

#[test]
fn nothing_is_deleted_beside_a_copy_of_the_broker_or_a_damaged_hold() {
    let (mut site, copy) = (Site::with(&[(1, 10)]), Run { number: 2, ..OWN });
    site.hold(copy, 2, &[]);
    assert_eq!(site.survivors(), [10]);
    site.hold(copy, 1, &[]);
    assert!(site.sweep_after(0).unwrap_err().0.contains("a copy of this broker (node n)"));
    site.hold(copy, 5, &[]);
    fs::write(site.dir.path().join("holds/backup-x"), "?").unwrap();
    assert_eq!(site.survivors(), [10]);
    site.tier.release("backup-x", 1).unwrap();
    assert!(site.survivors().is_empty());
}

#[test]
fn cluster_keeps_the_folder_of_its_founder() {
    let mut site = Site::with(&[(3, 30), (3, 31)]);
    site.hold(Run { owner: 3, number: 7 }, 5, &[]);
    (site.census.former_owners, site.census.recorded) = ([3].into(), [30].into());
    assert_eq!(site.survivors(), [30]);
    (site.census.former_owners, site.census.recorded) = Default::default();
    assert!(site.survivors().is_empty());
}

#[test]
fn directory_behind_its_stamp_is_refused_until_that_is_released() {
    let site = Site::with(&[]);
    let next = |own| site.tier.next_stamp(7, own);
    site.tier.write_stamp(7, 5).unwrap();
    // A restart, and a crash between the two writes.
    assert_eq!([next(5).unwrap(), next(6).unwrap()], [6, 6]);
    let Error(refusal) = next(4).unwrap_err();
    assert!(refusal.starts_with("a newer copy"));
    site.tier.release(refusal.rsplit(' ').next().unwrap(), 1).unwrap();
    assert_eq!(next(4).unwrap(), 5);
}

#[test]
fn object_that_leaves_its_stream_is_held_unless_retention_or_a_deletion_explains_it() {
    for (offsets, loses_node, is_held) in [
        (Some(0..0), false, true),
        (Some(3..9), false, true),
        (Some(4..9), true, false),
        (None, false, false),
        (None, true, true),
    ] {
        // Object 10 is in the inventory, 11 is newer than that, and 12 is a failed upload.
        let mut site = Site::with(&[(1, 10), (1, 11), (1, 12)]);
        site.census.former_owners = [7, 8].into();
        site.set_stream(0..4, &[10]);
        site.sweep_after(0).unwrap();
        let stored =
            list::List::decode(&fs::read(site.dir.path().join("inventories/0000000000000001")).unwrap());
        assert_eq!(stored.unwrap().numbers, [2, 7, 8, 0, 10, 2]);
        site.tier.claim(OWN, 11).unwrap();
        site.set_stream(offsets.clone().unwrap_or_default(), &[]);
        site.census.streams.retain(|_, _| offsets.is_some());
        site.census.former_owners.retain(|node| *node == 7 || !loses_node);
        assert_eq!(site.survivors(), if is_held { vec![10, 11] } else { vec![] }, "{offsets:?} {loses_node}");
        for hold in site.sweep_after(0).unwrap().unwrap().orphan_holds {
            assert_eq!(site.tier.unheld_after(&hold, 1).unwrap().unwrap().len(), 2);
            site.tier.release(&hold, 1).unwrap();
        }
        assert!(site.survivors().is_empty());
    }
}

#[test]
fn first_sweep_holds_objects_beyond_the_end_of_their_stream() {
    let mut site = Site::with(&[(1, 10)]);
    site.set_stream(0..0, &[]);
    assert_eq!(site.survivors(), [10]);
}

#[test]
fn upload_of_a_deposed_leader_is_no_orphan() {
    let mut site = Site::with(&[(1, 10)]);
    site.set_stream(0..4, &[]);
    site.tier.claim(OWN, 10).unwrap();
    site.census.pending = [10].into();
    site.sweep_after(site.tier.claims().unwrap()[0].written_ms as u64 + 7_200_000).unwrap();
    site.census.pending.clear();
    assert!(site.survivors().is_empty());
}

#[test]
fn hold_that_is_released_after_the_listing_is_no_error_but_a_damaged_one_is() {
    let (site, mut held) = (Site::with(&[]), BTreeSet::new());
    let (tier, of) = (&site.tier, |id| list::List { numbers: vec![id], ..list::List::default() });
    tier.write_hold("backup-pruned", &of(1)).unwrap();
    let listed = tier.holds().unwrap();
    tier.write_hold("backup-next", &of(2)).unwrap();
    tier.delete_hold("backup-pruned").unwrap();
    tier.each_held(listed, &mut |id| _ = held.insert(id)).unwrap();
    assert_eq!(held, BTreeSet::from([2]));
    fs::write(site.dir.path().join("holds/backup-next"), "other").unwrap();
    assert!(tier.each_held(tier.holds().unwrap(), &mut |_| {}).unwrap_err().0.contains("damaged"));
}

#[test]
fn hold_of_an_interrupted_backup_ends_with_the_next_pruning() {
    let (mut site, target) = (Site::with(&[]), tempfile::tempdir().unwrap());
    let target = Target::Directory(target.path().into());
    let repository = Repository::open(&target, &S3Settings::default(), None).unwrap();
    let prune =
        || assert_eq!(repository.prune("pruner", NonZeroUsize::MIN, &|_| true).unwrap().warning, None);
    let begin = |tier: &Tier, id: u64| {
        let objects = [tier.upload(Packing::new(name(1, id), None), &|| true, || {}).unwrap()];
        let mut manifest = Manifest { id: Manifest::id_at(id * 1000), ..Manifest::default() };
        let mut upload = repository.upload("writer").unwrap();
        upload.add_tiered(&mut manifest, Some(tier.target()), &objects).unwrap();
        upload.hold_tiered(&manifest, tier, &objects).unwrap();
        (upload, manifest)
    };
    let (finished, mut manifest) = begin(&site.tier, 5);
    finished.finish(&mut manifest).unwrap();

    let (running, manifest) = begin(&site.tier, 6);
    prune();
    assert_eq!(site.survivors(), [5, 6]);
    running.check_hold(&manifest).unwrap();

    // The lock of a killed or paused writer runs out.
    repository.store.delete_while("locks/backup-writer", &|| true).unwrap();
    prune();
    assert_eq!(site.survivors(), [5]);
    assert!(running.check_hold(&manifest).unwrap_err().0.ends_with("was released during the backup"));
    assert!(repository.store.list(receipts::PENDING).unwrap().is_empty());
}
