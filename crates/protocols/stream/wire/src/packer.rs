//! Turns published entries into what their stream stores. Each message is checked once, and then joins a
//! [pack](crate::pack).
//!
//! A compressed sub-entry is kept as it came, unless it is too large for readers to unpack at once or overstates its
//! size. It is then compressed again in parts, with gzip, which all clients have. An uncompressed one becomes simple
//! entries.

use posthouse_compression::Compression;
use posthouse_model::message::entry_details::{EntryDetails, Groups};
use posthouse_model::message::pack::{self, Form, Pack};
use posthouse_model::message::props::{HeaderError, HeaderView};

use crate::entry::{self, Converter, FILTER_VALUE};
use crate::publish::{Entry, HELD_BYTES_MAX, SubEntryError, UNPACKED_BYTES_MAX, Unpacker};

/// The bytes of a pack's entries, unless one alone has more. Four such packs fill a block, or a connection's output.
const PACK_BYTES: usize = 60_000;

/// The bytes of a pack's messages as records, unless one alone has more.
const RECORD_BYTES: usize = 2 << 20;

/// The fastest level with codes of its own. The lowest one makes some data larger.
const GZIP_LEVEL: i32 = 2;

/// With a filter value up to this size, the header of a lone data section fits any frame of AMQP.
const SHORT_VALUE_BYTES: usize = 255;

/// Checks and keeps the messages of a batch. Any error refuses all of it.
pub trait Sink {
    /// Why a batch is refused.
    type Error: From<SubEntryError> + From<HeaderError>;

    /// Returns the bytes that a record has beside its header and body.
    fn overhead_bytes(&self) -> usize;

    /// Checks a message without properties by the size of its body. Returns false if it takes [`Self::check`].
    fn check_body(&mut self, bytes: usize) -> Result<bool, Self::Error>;

    /// Checks a message.
    fn check(&mut self, header: HeaderView<'_>, body: &[u8]) -> Result<(), Self::Error>;

    /// Keeps a message that was checked.
    fn add(&mut self, header: &[u8], body: &[u8]) -> Result<(), Self::Error>;

    /// Keeps a pack of such messages.
    fn add_pack(&mut self, pack: &Pack<'_>) -> Result<(), Self::Error>;
}

/// Takes the entries of one batch. It must be [finished](Self::finish).
#[derive(Debug)]
pub struct Packer<'c, S> {
    unpacker: Unpacker,
    output: Output<'c, S>,
}

#[derive(Debug)]
struct Output<'c, S> {
    sink: S,
    converter: &'c mut Converter,
    now_ms: u64,
    may_pack: bool,
    /// The pack that is being filled.
    body: Vec<u8>,
    groups: Groups,
    entries: u16,
    has_sub_entries: bool,
    contents: Contents,
    /// What is kept in place of divided sub-entries.
    rebuilt_bytes: usize,
}

/// Describes some checked messages.
#[derive(Clone, Copy, Default, Debug)]
struct Contents {
    messages: u16,
    record_bytes: usize,
    has_inner_values: bool,
}

impl Contents {
    /// Returns both together, if they may share a pack.
    #[inline]
    fn join(self, other: Self) -> Option<Self> {
        Some(Self {
            messages: self.messages.checked_add(other.messages)?,
            record_bytes: Some(self.record_bytes + other.record_bytes).filter(|sum| *sum <= RECORD_BYTES)?,
            has_inner_values: self.has_inner_values || other.has_inner_values,
        })
    }
}

impl<'c, S: Sink> Packer<'c, S> {
    /// Begins a batch that arrived at `now_ms`, in frames of so many `bytes`. Unless it `may_pack`, each message
    /// becomes a record.
    pub fn new(sink: S, converter: &'c mut Converter, now_ms: u64, bytes: usize, may_pack: bool) -> Self {
        let output = Output {
            sink,
            converter,
            now_ms,
            may_pack,
            body: Vec::with_capacity(if may_pack { bytes.min(PACK_BYTES) } else { 0 }),
            groups: Groups::default(),
            entries: 0,
            has_sub_entries: false,
            contents: Contents::default(),
            rebuilt_bytes: 0,
        };
        Self { unpacker: Unpacker::up_to(if may_pack { UNPACKED_BYTES_MAX } else { HELD_BYTES_MAX }), output }
    }

    /// Checks and keeps an entry.
    ///
    /// # Errors
    /// A sub-entry is refused, or the sink fails.
    #[inline]
    pub fn add(&mut self, entry: &Entry<'_>) -> Result<(), S::Error> {
        match entry.decompressed_bytes().filter(|_| self.output.may_pack) {
            Some(stated_bytes) => self.add_compressed(entry, stated_bytes),
            None => self.unpacker.unpack(entry, |message| self.output.add(message, entry.filter_value)),
        }
    }

    /// Checks an entry without keeping it.
    ///
    /// # Errors
    /// As [`Self::add`].
    #[cold]
    pub fn skip(&mut self, entry: &Entry<'_>) -> Result<(), S::Error> {
        self.unpacker.unpack(entry, |message| self.output.check(message, entry.filter_value).map(drop))
    }

    /// Returns the sink, which may not have the last entries yet.
    pub fn sink(&mut self) -> &mut S {
        &mut self.output.sink
    }

    /// Gives the sink the last entries, and returns it.
    ///
    /// # Errors
    /// The sink fails.
    pub fn finish(mut self) -> Result<S, S::Error> {
        self.output.end_pack()?;
        Ok(self.output.sink)
    }

    fn add_compressed(&mut self, entry: &Entry<'_>, stated_bytes: usize) -> Result<(), S::Error> {
        let (output, value) = (&mut self.output, entry.filter_value);
        let (mut part, mut contents) =
            (Vec::with_capacity(stated_bytes.min(RECORD_BYTES)), Contents::default());
        self.unpacker.unpack(entry, |message| {
            let one = output.check(message, value)?;
            if contents.join(one).is_none() {
                output.add_part(&part, value, std::mem::take(&mut contents))?;
                part.clear();
            }
            if one.record_bytes > pack::UNPACKED_BYTES_MAX {
                output.note_rebuilt(message.len())?;
                return output.add_record(message, value);
            }
            contents = contents.join(one).unwrap_or(one);
            Entry::simple(message).write_stored(&mut part);
            Ok(())
        })?;
        match (contents.messages, part.len()) == (entry.messages(), stated_bytes) {
            true => output.push(entry, value, contents),
            false => output.add_part(&part, value, contents),
        }
    }
}

impl<S: Sink> Output<'_, S> {
    #[inline]
    fn add(&mut self, message: &[u8], value: Option<&[u8]>) -> Result<(), S::Error> {
        if !self.may_pack {
            let (header, body) = self.converter.read(message, value, self.now_ms)?;
            self.sink.check(header, body)?;
            return self.sink.add(header.payload(), body);
        }
        match self.check(message, value)? {
            one if one.record_bytes > pack::UNPACKED_BYTES_MAX => self.add_record(message, value),
            one => self.push(&Entry::simple(message), value, one),
        }
    }

    #[inline]
    fn check(&mut self, message: &[u8], value: Option<&[u8]>) -> Result<Contents, S::Error> {
        let (bytes, has_inner_values) = if let Some(data) = entry::lone_data(message)
            && value.is_none_or(|value| value.len() <= SHORT_VALUE_BYTES)
            && self.sink.check_body(data.len())?
        {
            (entry::plain_header_bytes(value) + data.len(), false)
        } else {
            let (header, body) = self.converter.read(message, value, self.now_ms)?;
            self.sink.check(header, body)?;
            let inner =
                header.headers().filter(|_| value.is_none()).and_then(|it| it.get(FILTER_VALUE.as_bytes()));
            (header.payload().len() + body.len(), inner.is_some())
        };
        Ok(Contents { messages: 1, record_bytes: self.sink.overhead_bytes() + bytes, has_inner_values })
    }

    /// Keeps a checked message that is too large for a pack.
    #[cold]
    fn add_record(&mut self, message: &[u8], value: Option<&[u8]>) -> Result<(), S::Error> {
        self.end_pack()?;
        let (header, body) = self.converter.read(message, value, self.now_ms)?;
        self.sink.add(header.payload(), body)
    }

    /// Keeps simple entries as a new sub-entry, if there are any.
    #[cold]
    fn add_part(&mut self, part: &[u8], value: Option<&[u8]>, contents: Contents) -> Result<(), S::Error> {
        if part.is_empty() {
            return Ok(());
        }
        let mut data = Vec::new();
        Compression::Gzip.compress(GZIP_LEVEL, part, &mut data).or(Err(SubEntryError::NoMemory))?;
        self.note_rebuilt(data.len().min(part.len()))?;
        self.push(
            &Entry::compressed(Compression::Gzip, contents.messages, part.len(), &data),
            value,
            contents,
        )
    }

    fn note_rebuilt(&mut self, bytes: usize) -> Result<(), SubEntryError> {
        self.rebuilt_bytes += bytes;
        if self.rebuilt_bytes <= HELD_BYTES_MAX {
            Ok(())
        } else {
            Err(SubEntryError::TooLarge(HELD_BYTES_MAX))
        }
    }

    #[inline]
    fn push(&mut self, entry: &Entry<'_>, value: Option<&[u8]>, contents: Contents) -> Result<(), S::Error> {
        let joined =
            self.contents.join(contents).filter(|_| self.body.len() + entry.stored_bytes() <= PACK_BYTES);
        if joined.is_none() {
            self.end_pack()?;
        }
        self.contents = joined.unwrap_or(contents);
        self.entries += 1;
        self.has_sub_entries |= entry.decompressed_bytes().is_some();
        self.groups.push(value, contents.messages);
        entry.write_stored(&mut self.body);
        Ok(())
    }

    fn end_pack(&mut self) -> Result<(), S::Error> {
        let Contents { messages, record_bytes, has_inner_values } = std::mem::take(&mut self.contents);
        if messages == 0 {
            return Ok(());
        }
        let groups = std::mem::take(&mut self.groups);
        let details = EntryDetails {
            checksum: crc32fast::hash(&self.body),
            entries: std::mem::take(&mut self.entries),
            has_sub_entries: std::mem::take(&mut self.has_sub_entries),
            has_inner_values,
            groups: groups.bytes(),
        };
        let details = details.encode();
        self.sink.add_pack(&Pack::whole(
            Form::Entries,
            messages.into(),
            record_bytes as u32,
            &details,
            &self.body,
        ))?;
        self.body.clear();
        Ok(())
    }
}
