//! Rehearses the checks of a publish, for a user about whom a server decides ([`Client::begin_rehearsal`]).

use posthouse_model::errors::Permission;
use posthouse_model::message::props::HeaderView;
use posthouse_model::name::strip_cr_lf;
use posthouse_model::text::long_keys;

use crate::clock::now_ms;
use crate::publish::publishing::Publishing;
use crate::publish::routing::special::Special;
use crate::session::client::Client;

impl Publishing {
    /// Rehearses a message that was `sent` to an exchange with a key, and the further keys in its header if that has
    /// arrived. `reply_queue` is as in [`crate::publish::publishing::Source`].
    pub fn rehearse(
        &mut self,
        client: &mut Client,
        (sent, exchange, key): (&[u8], &str, &str),
        header: Option<HeaderView<'_>>,
        reply_queue: Option<&str>,
    ) {
        let (exchange, is_long) = (strip_cr_lf(exchange), long_keys::is_shortened(key.as_bytes()));
        if is_long || self.routes.find(sent).is_none() {
            let whole = if is_long { long_keys::of_message(key, header) } else { key };
            let _ = client.check_route(Permission::Write, &exchange, whole);
        }
        let header = header.filter(|header| self.headers.is_special(*header));
        let special =
            header.and_then(|header| Special::read(header, &client.identity, reply_queue, now_ms()).ok());
        for key in special.iter().flat_map(|special| &special.extra_keys) {
            let _ = client.check_key(Permission::Write, &exchange, key);
        }
    }
}
