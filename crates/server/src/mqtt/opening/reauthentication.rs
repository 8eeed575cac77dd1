//! Re-authentication: a client that logged in by SCRAM may repeat the login with AUTH at any time.

use posthouse_auth::scram::SCRAM;
use posthouse_mqtt::errors::PacketError;
use posthouse_mqtt::packet::{Disconnect, Kind, write_auth};
use posthouse_mqtt::property::Property;
use posthouse_mqtt::reason::Reason;

use crate::mqtt::failure::Failure;
use crate::mqtt::opening::scram::{self, LoggedIn};
use crate::mqtt::opening::virtual_host;
use crate::mqtt::session::Session;

impl Session {
    /// Handles AUTH.
    pub(in crate::mqtt) fn on_auth(&mut self, auth: &Disconnect<'_>) -> Result<(), Failure> {
        match std::mem::replace(&mut self.logged_in, LoggedIn::ByScram) {
            // Without an authentication method in CONNECT there is no AUTH (MQTT-4.12.0-6).
            LoggedIn::AtOnce => Err(PacketError::Unexpected(Kind::Auth).into()),
            LoggedIn::ByScram if auth.reason == Reason::RE_AUTHENTICATE => {
                let method = auth.properties.text(Property::AuthMethod).unwrap_or_default();
                let message = auth.properties.binary(Property::AuthData).unwrap_or_default();
                let exchange = scram::begin(&self.client.broker, method, message)?;
                if virtual_host::split(exchange.user()).1 != &*self.client.identity.user {
                    return Err(Failure::new(Reason::NOT_AUTHORIZED, "expected the user of the connection"));
                }
                self.send_auth(Reason::CONTINUE_AUTHENTICATION, exchange.challenge());
                self.logged_in = LoggedIn::Again(Box::new(exchange));
                Ok(())
            }
            LoggedIn::ByScram => {
                Err(Failure::new(Reason::PROTOCOL_ERROR, "expected AUTH to begin with re-authentication"))
            }
            LoggedIn::Again(exchange) => {
                let outcome = scram::end(&exchange, auth)?;
                if !outcome.is_right {
                    // MQTT-4.12.1-2
                    return Err(Failure::new(Reason::NOT_AUTHORIZED, "the login was refused"));
                }
                self.send_auth(Reason::SUCCESS, &outcome.signature);
                Ok(())
            }
        }
    }

    fn send_auth(&mut self, reason: Reason, data: &str) {
        write_auth(&mut self.out.bytes, reason, SCRAM, data.as_bytes());
        self.note_sent(format_args!("AUTH: {reason}"));
    }
}
