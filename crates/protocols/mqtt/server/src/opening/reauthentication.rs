//! Re-authentication: a client that logged in by SCRAM may repeat the login with AUTH at any time, and one that
//! used the method for tokens may send a new token.

use posthouse_auth::scram::SCRAM;
use posthouse_auth::tokens::TOKEN_METHOD;
use posthouse_mqtt::errors::PacketError;
use posthouse_mqtt::packet::{Disconnect, Kind, write_auth};
use posthouse_mqtt::property::Property;
use posthouse_mqtt::reason::Reason;

use crate::failure::Failure;
use crate::opening::scram::{self, LoggedIn};
use crate::opening::virtual_host;
use crate::session::Session;

impl Session {
    /// Handles AUTH.
    pub(crate) fn on_auth(&mut self, auth: &Disconnect<'_>) -> Result<(), Failure> {
        match std::mem::replace(&mut self.logged_in, LoggedIn::ByScram) {
            // Without an authentication method in CONNECT there is no AUTH (MQTT-4.12.0-6).
            LoggedIn::AtOnce => Err(PacketError::Unexpected(Kind::Auth).into()),
            LoggedIn::ByToken if auth.reason == Reason::RE_AUTHENTICATE => {
                self.logged_in = LoggedIn::ByToken;
                self.renew_token(auth)
            }
            LoggedIn::ByScram if auth.reason == Reason::RE_AUTHENTICATE => {
                let method = auth.properties.text(Property::AuthMethod).unwrap_or_default();
                let message = auth.properties.binary(Property::AuthData).unwrap_or_default();
                let exchange = scram::begin(&self.mqtt, method, message)?;
                if virtual_host::split(&self.mqtt.settings, exchange.user()).1 != &*self.client.identity.user
                {
                    return Err(Failure::new(Reason::NOT_AUTHORIZED, "expected the user of the connection"));
                }
                self.send_auth(Reason::CONTINUE_AUTHENTICATION, SCRAM, exchange.challenge());
                self.logged_in = LoggedIn::Again(Box::new(exchange));
                Ok(())
            }
            LoggedIn::ByScram | LoggedIn::ByToken => {
                Err(Failure::new(Reason::PROTOCOL_ERROR, "expected AUTH to begin with re-authentication"))
            }
            LoggedIn::Again(exchange) => {
                let outcome = scram::end(&exchange, auth)?;
                if !outcome.is_right {
                    // MQTT-4.12.1-2
                    return Err(Failure::new(Reason::NOT_AUTHORIZED, "the login was refused"));
                }
                let renewed = self.client.renew_access();
                renewed.map_err(|error| Failure::new(Reason::NOT_AUTHORIZED, error.to_string()))?;
                self.apply_permissions()?;
                self.send_auth(Reason::SUCCESS, SCRAM, &outcome.signature);
                Ok(())
            }
        }
    }

    fn renew_token(&mut self, auth: &Disconnect<'_>) -> Result<(), Failure> {
        if auth.properties.text(Property::AuthMethod) != Some(TOKEN_METHOD) {
            // MQTT-4.12.1-1
            let text = format!("expected AUTH with the method {TOKEN_METHOD}");
            return Err(Failure::new(Reason::BAD_AUTHENTICATION_METHOD, text));
        }
        let token = auth.properties.binary(Property::AuthData).unwrap_or_default();
        self.client.renew_token(token).map_err(|refusal| Failure {
            aside: format!(" ({refusal})"),
            ..Failure::new(Reason::NOT_AUTHORIZED, "the login was refused")
        })?;
        self.apply_permissions()?;
        self.send_auth(Reason::SUCCESS, TOKEN_METHOD, "");
        Ok(())
    }

    /// Lets the permissions of a renewed login apply to what the session has begun.
    fn apply_permissions(&mut self) -> Result<(), Failure> {
        self.publishing.forget_routes();
        if !self.may_keep_subscriptions() {
            // MQTT has no way to end a single subscription.
            return Err(Failure::new(
                Reason::NOT_AUTHORIZED,
                "expected a login that allows all subscriptions",
            ));
        }
        Ok(())
    }

    fn send_auth(&mut self, reason: Reason, method: &str, data: &str) {
        write_auth(&mut self.out.bytes, reason, method, data.as_bytes());
        self.note_sent(format_args!("AUTH: {reason}"));
    }
}
