//! What reading blocks asks of the disk.

use std::io::{self, IoSlice};
use std::ops::Range;

use super::*;
use crate::disk::{DiskFile, with_keys};
use crate::keys::ring_of;

#[test]
fn block_takes_one_read_whatever_summary_the_one_before_had() {
    for keys in [None, Some(ring_of([1]))] {
        let disk = disk(1);
        let store =
            SegmentStore::open(with_keys(disk.clone(), keys), Path::new("/d"), 0, SEGMENT_BYTES).unwrap();
        // The block after the longest summary is shorter than that.
        for (summary, body) in
            [(0, 900), (17, 900), (17, 0), (4000, 900), (0, 0), (256, 5), (17, 900), (0, 900)]
        {
            let written = BlockIn { summary: vec![7; summary], ..block(1, 5, &chunk(3, body)) };
            let location = store.write(Class::Durable, std::slice::from_ref(&written)).unwrap()[0];
            let before = disk.count(Op::Read);
            let (chunk, summary) = store.read_with_summary(&location, QueueId(1), 5).unwrap();
            assert_eq!((chunk.bytes(), summary), (written.chunk.bytes(), written.summary));
            assert_eq!(disk.count(Op::Read) - before, 1);
        }
    }
}

/// A file that only notes what is announced.
#[derive(Default)]
struct Announced(Mutex<Vec<Range<u64>>>);

impl DiskFile for Announced {
    fn begin_reading(&self, range: Range<u64>) {
        self.0.lock().push(range);
    }

    fn write_at(&self, _: &mut [IoSlice<'_>], _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        unreachable!()
    }

    fn sync_data(&self) -> io::Result<()> {
        unreachable!()
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn size(&self) -> io::Result<u64> {
        unreachable!()
    }
}

#[test]
fn neighbours_are_announced_together_and_blocks_of_others_not_at_all() {
    let (store, file) = (open(&disk(1)), Arc::new(Announced::default()));
    let at = store.write(Class::Durable, &vec![block(1, 0, &chunk(1, 6000)); 6]).unwrap();
    store.handles.lock().put(at[0].file, Arc::new(SegmentFile::new("/d/x".into(), file.clone(), None)));
    let gone = Location { file: SegmentId(77), ..at[4] };
    store.will_read(&[at[0], at[1], at[2], at[4], gone, at[3]]);
    let range = |first: usize, end: usize| u64::from(at[first].offset)..at[end].offset.into();
    assert_eq!(*file.0.lock(), [range(0, 3), range(4, 5), range(3, 4)]);
    assert!(store.take_suspects().is_empty());
}
