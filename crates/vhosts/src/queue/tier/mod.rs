//! Reads the [tiered part](posthouse_queue::stream::tier) of streams from their store.
//! `features/tiering/src/uploading.rs` writes it.
//!
//! A unit that cannot be read stays in its stream, unlike a damaged block of a segment: an operator can put it back.

pub mod fetcher;
pub mod store;

use std::ops::Range;
use std::sync::{Arc, mpsc};

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, Received};
use posthouse_queue::chunks::PageState;
use posthouse_queue::queue::browse::{ChunkView, MessageRun};
use posthouse_queue::stream::tier::{Fetch, Index, Object, Unit};
use posthouse_queue::stream::unpacking::Unreadable;
use posthouse_storage::segment::Location;

use crate::queue::services::Services;
use store::{ObjectStore, ReadError};

/// Why a node without a store cannot read.
pub(crate) const NO_STORE: &str = "they are tiered, and this node has no tiering.to";

/// Bytes of blocks that are fetched at once for browsing.
const BROWSED_BYTES: u64 = 2 << 20;

/// One result for each unit of a request.
type Answer = Vec<Result<Unit, ReadError>>;

/// Makes a request without waiting for it. `done` runs on a thread of the store.
fn begin(objects: &Arc<dyn ObjectStore>, fetch: Fetch, done: impl FnOnce(Fetch, Answer) + Send + 'static) {
    let (handle, name) = (fetch.handle.clone(), objects.name(&fetch.handle));
    let places = fetch.units.iter().map(|(_, place)| place.clone()).collect();
    let parse_all = move |units: Vec<Result<Vec<u8>, ReadError>>| {
        let parsed = units.into_iter().zip(&fetch.units).map(|(bytes, (numbers, place))| {
            parse(bytes?, numbers, fetch.is_index).ok_or_else(|| ReadError {
                text: format!("{name} has an unknown format at byte {}", place.start),
                is_lasting: true,
            })
        });
        let answer = parsed.collect();
        done(fetch, answer);
    };
    objects.clone().read(&handle, places, Box::new(parse_all));
}

fn parse(bytes: Vec<u8>, numbers: &Range<Seq>, is_index: bool) -> Option<Unit> {
    if is_index {
        return Some(Unit::Index(Arc::new(Index::read(&bytes)?)));
    }
    let chunk = Chunk::parse(bytes).filter(|it| Seq::from(it.end_delta()) <= numbers.end - numbers.start)?;
    Some(Unit::Block(Arc::new(chunk)))
}

/// The next step of a walk through tiered messages, which is planned under the stream's lock and taken without it.
pub(super) struct Browsing {
    index: Fetch,
    /// From the first wanted message to the end of its object.
    numbers: Range<Seq>,
}

impl Browsing {
    pub(super) fn new(object: &Object<'_>, from: Seq) -> Self {
        Self { index: Fetch::of_index(object), numbers: from..object.numbers.end }
    }

    /// Fetches the next blocks, up to the first that cannot be read. Blocks the thread.
    pub(super) fn peek(self, services: &Services) -> Result<Vec<ChunkView<Location>>, Unreadable> {
        let Self { index, numbers } = self;
        let failure = |error: String| Unreadable { numbers: numbers.clone(), error };
        let objects = services.objects().ok_or_else(|| failure(NO_STORE.to_owned()))?;
        let wait_for = |fetch| {
            let (sender, receiver) = mpsc::channel();
            begin(objects, fetch, move |fetch, answer| _ = sender.send((fetch, answer)));
            receiver.recv().map_err(|_| failure("the broker is stopping".to_owned()))
        };
        let view = |Range { start, end }: Range<Seq>, chunk| {
            let first = start.max(numbers.start);
            let ready = vec![MessageRun { first, last: end - 1, redelivered: false, delayed_until_ms: None }];
            ChunkView {
                first_seq: start,
                page_state: PageState::Memory(chunk),
                received: Received::UNKNOWN,
                ready,
            }
        };
        let (Fetch { handle, .. }, mut answer) = wait_for(index)?;
        let mut units = Vec::new();
        if let Some(Unit::Index(index)) = answer.pop().transpose().map_err(|error| failure(error.text))? {
            let blocks = index.blocks_from(numbers.start);
            let near = blocks.iter().take_while(|it| it.place.start < blocks[0].place.start + BROWSED_BYTES);
            units.extend(near.map(|it| (it.numbers.clone(), it.place.clone())));
        }
        if units.is_empty() {
            // The stream had a gap here before it was tiered.
            return Ok(vec![view(numbers.clone(), Arc::default())]);
        }
        let (fetch, answer) = wait_for(Fetch { handle, units, is_index: false })?;
        let mut views = Vec::new();
        for ((numbers, _), unit) in fetch.units.into_iter().zip(answer) {
            match unit {
                Ok(Unit::Block(chunk)) => views.push(view(numbers, chunk)),
                Err(error) if views.is_empty() => return Err(Unreadable { numbers, error: error.text }),
                _ => break,
            }
        }
        Ok(views)
    }
}
