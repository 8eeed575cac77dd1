//! Events of an AMQP connection's channels.

use super::session::Session;

impl Session {
    /// Emits `channel.created`.
    pub(super) fn emit_channel_created(&self, number: u16) {
        self.client.emit("channel.created", |fields| {
            let info = &self.client.info;
            fields
                .text("name", &format!("{} ({number})", info.name))
                .text("pid", &self.client.channel_pid(number))
                .text("connection", &info.id.to_string())
                .number("number", number.into())
                .text("user", &info.user)
                .text("vhost", &info.vhost)
        });
    }

    /// Emits `channel.closed`.
    pub(super) fn emit_channel_closed(&self, number: u16) {
        self.client.emit("channel.closed", |fields| fields.text("pid", &self.client.channel_pid(number)));
    }
}
