//! Checks the records of a batch against the settings and rules of their topic.

use posthouse_kafka::ErrorCode;
use posthouse_kafka::batch::{Batch, Record, Records, Refusal};
use posthouse_kafka::convert::Incoming;
use posthouse_kafka::pack::Checked;
use posthouse_model::message::props::HeaderView;
use posthouse_model::queue_settings::topic::TopicSettings;
use posthouse_node::log;
use posthouse_node::publish::publishing::Message;
use posthouse_node::session::client::Client;

use crate::partitions::refusal_of;

/// The check of one batch.
pub(super) struct Checking<'a> {
    pub(super) client: &'a Client,
    pub(super) settings: TopicSettings,
    pub(super) now_ms: i64,
    pub(super) stored: &'a mut log::Batch,
    /// How many more invalid records the response may name.
    pub(super) names_left: &'a mut usize,
}

impl Checking<'_> {
    /// Checks and counts all records. A refusal names the first invalid one, and more as long as names are left.
    pub(super) fn check_all<'b>(
        mut self,
        batch: Batch<'b>,
        records: Records<'b>,
    ) -> Result<Checked<'b>, Refusal> {
        let frame_bytes = self.client.broker.settings().max_header_bytes;
        let (has_rules, needs_key) = (self.stored.has_rules(), self.settings.cleanup.compacts());
        let (mut incoming, mut refused) = (Incoming::default(), None);
        let checked = Checked::of(batch, records, |place, record| {
            // No record has an expiration or a user id, so most need not be converted.
            let is_fine = !has_rules
                && record.key.map_or(!needs_key, |key| Incoming::surely_fits(key, frame_bytes))
                && self.settings.admits_time(record.time_ms, self.now_ms)
                && self.stored.check_body(self.client, record.value.map_or(0, <[u8]>::len)).is_ok();
            if is_fine {
                return Ok(());
            }
            self.check(record, &mut incoming).or_else(|refusal| self.note(&mut refused, place, refusal))
        })?;
        refused.map_or(Ok(checked), Err)
    }

    /// Adds the refusal of a record to that of its batch. Fails if no more records are to be checked.
    #[cold]
    fn note(&mut self, refused: &mut Option<Refusal>, place: u32, refusal: Refusal) -> Result<(), Refusal> {
        if !matches!(refusal.code, ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp) {
            return Err(refusal.of_record(place));
        }
        let all = refused.get_or_insert_with(|| refusal.of_record(place));
        // In Kafka a bad time goes before other faults.
        if refusal.code == ErrorCode::InvalidTimestamp && all.code != refusal.code {
            (all.code, all.text) = (refusal.code, refusal.of_record(place).text);
        }
        all.records.push((place, refusal.text));
        *self.names_left = self.names_left.saturating_sub(1);
        refused.take_if(|_| *self.names_left == 0).map_or(Ok(()), Err)
    }

    #[inline(never)]
    fn check(&mut self, mut record: Record<'_>, incoming: &mut Incoming) -> Result<(), Refusal> {
        if self.settings.cleanup.compacts() && record.key.is_none() {
            return Err(Refusal::new(
                ErrorCode::InvalidRecord,
                "expected a key in a compacted topic, got null",
            ));
        }
        if self.settings.has_append_time {
            record.time_ms = self.now_ms;
        } else if !self.settings.admits_time(record.time_ms, self.now_ms) {
            let (now, time) = (self.now_ms, record.time_ms);
            let text = format!("expected a timestamp within message.timestamp.*.max.ms of {now}, got {time}");
            return Err(Refusal::new(ErrorCode::InvalidTimestamp, text));
        }
        let header = incoming.header_of(&record, self.client.broker.settings().max_header_bytes);
        let header =
            HeaderView::parse(header).map_err(|error| Refusal::new(ErrorCode::InvalidRecord, error))?;
        let message = Message { header, body: record.value.unwrap_or_default() };
        self.stored.check(self.client, message).map_err(|error| refusal_of(&error))
    }
}
