//! SCRAM-SHA-256 as the enhanced authentication of 5.0: the steps shared by login and re-authentication.

use posthouse_auth::authorities::Refusal;
use posthouse_auth::scram::{Exchange, Outcome, SCRAM};
use posthouse_auth::scram_keys::ScramMechanism;
use posthouse_mqtt::packet::Disconnect;
use posthouse_mqtt::property::Property;
use posthouse_mqtt::reason::Reason;

use crate::failure::Failure;
use crate::opening::virtual_host;
use crate::shared::Mqtt;

/// How a client has logged in.
#[derive(Debug)]
pub(crate) enum LoggedIn {
    /// By a single-step mechanism, without AUTH.
    AtOnce,
    /// By the authentication method for tokens.
    ByToken,
    /// By SCRAM.
    ByScram,
    /// By SCRAM, with a re-authentication in progress.
    Again(Box<Exchange>),
}

/// Reads the first step of a client.
pub(crate) fn begin(mqtt: &Mqtt, method: &str, message: &[u8]) -> Result<Exchange, Failure> {
    let refused = |refusal: Refusal| {
        let reason = match refusal {
            Refusal::UnknownMechanism(_) => Reason::BAD_AUTHENTICATION_METHOD,
            _ => Reason::NOT_AUTHORIZED,
        };
        Failure::new(reason, refusal.to_string())
    };
    if method != SCRAM {
        return Err(refused(Refusal::UnknownMechanism(method.to_owned())));
    }
    mqtt.broker
        .authorities()
        .begin_scram(ScramMechanism::Sha256, message, |name| virtual_host::split(&mqtt.settings, name).1)
        .map_err(refused)
}

/// Reads the second step.
pub(crate) fn end(exchange: &Exchange, auth: &Disconnect<'_>) -> Result<Outcome, Failure> {
    if auth.reason != Reason::CONTINUE_AUTHENTICATION
        || auth.properties.text(Property::AuthMethod) != Some(SCRAM)
    {
        // MQTT-4.12.0-3 and -5
        let text = format!("expected AUTH with the method {SCRAM}, to continue");
        return Err(Failure::new(Reason::PROTOCOL_ERROR, text));
    }
    let outcome = exchange.end(auth.properties.binary(Property::AuthData).unwrap_or_default());
    outcome.ok_or_else(|| Failure::new(Reason::NOT_AUTHORIZED, Refusal::MalformedResponse(SCRAM).to_string()))
}
