//! The copies of a message for the further members of a composite destination. They have the origin of the first, so
//! the client gets one answer for all.

use posthouse_vhosts::connection::channel_counts::PublishCounts;

use crate::publish::publishing::{Destination, Message, Outcome, Publishing, Source};
use crate::session::client::Client;

impl Publishing {
    /// Publishes a copy that has passed [`Self::check`] before any member got the message. If its destination has
    /// changed since, the publish is answered as refused. `sent` is as in [`Self::find_route`].
    pub fn publish_copy(
        &mut self,
        client: &mut Client,
        published: &mut PublishCounts,
        (sent, to): (&[u8], Destination<'_>),
        message: Message<'_>,
        source: Source<'_>,
    ) {
        let route = self.find_route(sent).map_or_else(|| self.add_route(client, sent, to), Ok);
        let outcome =
            route.and_then(|route| self.counted(published, |it| it.publish(client, route, message, source)));
        if matches!(outcome, Err(_) | Ok(Outcome::Unroutable(_))) {
            self.refuse(source.origin);
        }
    }
}
