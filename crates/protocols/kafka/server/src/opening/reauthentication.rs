//! Re-authentication (KIP-368): an open connection repeats its SASL exchange, usually with a new token. The mechanism,
//! the user and the virtual host stay the same, and any failure ends the connection.

use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_kafka::{ErrorCode, Reader, WireError, Writer};
use posthouse_node::session::client::Client;
use posthouse_node::session::logins::verifying::log_in;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::reply::Reply;

use super::sasl::{self, Next, Sasl};
use super::{MAX_BYTES, REFUSED, authenticated, handshaken, out_of_turn};
use crate::context::Context;
use crate::requests::{Handler, Request};

/// The exchange that a connection has begun, if any.
#[derive(Default)]
pub(crate) struct Reauthentication(Option<Box<Sasl>>);

/// The response to a request of SASL on an open connection.
pub(crate) enum Renewal {
    /// The login is as it was.
    Unchanged(Writer),
    /// The exchange is over. The version is that of its last request.
    Ended { version: i16, login: Result<(Arc<Identity>, Box<Sasl>), String> },
}

impl Reauthentication {
    /// Refuses a request that interrupts an exchange, or that needs a login which has expired.
    pub(crate) fn admit(&self, client: &Client, request: &Request) -> Result<(), String> {
        match request.handler {
            Handler::SaslHandshake | Handler::SaslAuthenticate => Ok(()),
            _ if self.0.is_some() => Err(format!("expected the next step of SASL, got {:?}", request.key)),
            _ if client.identity.grant.as_ref().is_some_and(|grant| grant.expires_at_ms <= now_ms()) => {
                Err(format!("the token has expired: expected a new one, got {:?}", request.key))
            }
            _ => Ok(()),
        }
    }

    /// Handles SaslHandshake or SaslAuthenticate.
    pub(crate) fn step(
        &mut self,
        context: &Context<'_>,
        request: &Request,
        fields: &mut Reader<'_>,
    ) -> Result<Reply<Renewal>, WireError> {
        let (version, offered) = (fields.version(), sasl::offered(&context.client.broker));
        let has_used_sasl = offered.contains(&context.client.info.terms.mechanism.as_str());
        let response = match (request.handler, self.0.take()) {
            (Handler::SaslHandshake, None) if has_used_sasl && version > 0 => {
                self.0 = Sasl::choose(&offered, fields.string()?).map(Box::new);
                handshaken(version, self.0.is_some(), &offered)
            }
            (Handler::SaslAuthenticate, Some(sasl)) => {
                let renewal = self.authenticate(context, request, sasl, fields.bytes()?);
                return Ok(
                    renewal.unwrap_or_else(|why| Reply::ready(Renewal::Ended { version, login: Err(why) }))
                );
            }
            _ => out_of_turn(request, version),
        };
        Ok(Reply::ready(Renewal::Unchanged(response)))
    }

    fn authenticate(
        &mut self,
        context: &Context<'_>,
        request: &Request,
        mut sasl: Box<Sasl>,
        message: &[u8],
    ) -> Result<Reply<Renewal>, String> {
        let (broker, info, version) =
            (context.client.broker.clone(), context.client.info.clone(), context.header.version);
        if sasl.mechanism != info.terms.mechanism {
            return Err(format!("expected the mechanism {}, got {}", info.terms.mechanism, sasl.mechanism));
        }
        if message.len() > MAX_BYTES {
            return Err(format!("expected a message of at most {MAX_BYTES} bytes, got {}", message.len()));
        }
        let proof = match sasl.step(&broker, message).map_err(|refusal| refusal.to_string())? {
            Next::Login(proof) => proof.or_token(broker.authorities()),
            Next::Challenge(challenge) => {
                self.0 = Some(sasl);
                return Ok(Reply::ready(Renewal::Unchanged(authenticated(
                    request,
                    version,
                    Ok(&challenge),
                    0,
                ))));
            }
        };
        if *sasl.vhost.as_ref().unwrap_or(&context.kafka.settings.vhost) != info.vhost {
            return Err("expected the virtual host of the connection".to_owned());
        }
        let login = Reply::new(async move {
            let identity = log_in(&broker, info.peer(), proof, None).await.map_err(|it| it.to_string())?;
            if !info.is_of(&identity.user, identity.backend()) {
                return Err(format!("expected the user of the connection, got '{}'", identity.user));
            }
            broker
                .authorities()
                .ask_about_vhost(&identity, &info.vhost)
                .await
                .map_err(|it| it.to_string())?;
            Ok((identity, sasl))
        });
        Ok(login.map(move |login| Renewal::Ended { version, login }))
    }
}

impl Renewal {
    /// Lets a new login apply. Returns the response, and why the connection ends after it, if it does.
    pub(crate) fn apply(self, client: &mut Client, request: &Request) -> (Writer, Option<String>) {
        let (version, login) = match self {
            Self::Unchanged(response) => return (response, None),
            Self::Ended { version, login } => (version, login),
        };
        let renewed = login.and_then(|(identity, sasl)| {
            client.identity = identity;
            client.renew_access().map(|()| sasl).map_err(|error| error.to_string())
        });
        client.audit_renewal(renewed.as_ref().err().map(String::as_str));
        match renewed {
            Ok(sasl) => (
                authenticated(request, version, Ok(&sasl.signature), sasl.lifetime_ms(&client.identity)),
                None,
            ),
            Err(why) => {
                let refusal = Err((ErrorCode::SaslAuthenticationFailed, REFUSED));
                (
                    authenticated(request, version, refusal, 0),
                    Some(format!("re-authentication refused: {why}")),
                )
            }
        }
    }
}
