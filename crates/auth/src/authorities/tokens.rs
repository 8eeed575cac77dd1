//! Logins by token, and the access that they give.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::name::Name;

use super::{Authorities, Identity, Refusal};
use crate::mechanism::{Credentials, Mechanism};
use crate::permissions::Access;
use crate::tokens::{TOKEN_METHOD, is_token};

impl Authorities {
    /// Returns whether tokens are configured.
    pub fn accepts_tokens(&self) -> bool {
        self.settings.tokens.is_some()
    }

    /// Returns the password in a mechanism's response if it has the form of a token, and tokens are configured.
    pub fn find_token<'a>(&self, mechanism: &str, response: &'a [u8]) -> Option<&'a [u8]> {
        let credentials = match Mechanism::parse(mechanism).filter(|_| self.accepts_tokens())? {
            Mechanism::Plain => Credentials::from_plain(response)?,
            Mechanism::AmqPlain => Credentials::from_amqplain(response)?,
            Mechanism::Anonymous | Mechanism::External => return None,
        };
        is_token(credentials.password).then_some(credentials.password)
    }

    /// Answers a login by token. Needs no blocking thread.
    pub fn authenticate_token(&self, token: &[u8], peer_is_loopback: bool) -> Result<Arc<Identity>, Refusal> {
        let turned_off = || Refusal::UnknownMechanism(TOKEN_METHOD.to_owned());
        let verifier = self.settings.tokens.as_ref().ok_or_else(turned_off)?;
        let grant = verifier.verify(token).map_err(Refusal::InvalidToken)?;
        self.check_origin(&grant.user, peer_is_loopback)?;
        // Limits are set by name: those of a user with this name apply.
        let number = self.identity(&grant.user).map_or(UserNumber::NONE, |known| known.number);
        let user = grant.user.clone();
        Ok(Arc::new(Identity { user, tags: Vec::new(), number, token: Some(Arc::new(grant)) }))
    }

    /// Returns a logged-in user's permissions in a virtual host that exists: the scopes of the token, if there was one.
    ///
    /// # Errors
    /// The user has none there.
    pub fn access_of(&self, identity: &Identity, vhost: &str) -> Result<Access, BrokerError> {
        match &identity.token {
            None => self.access(&identity.user, vhost),
            Some(grant) if grant.scopes.allow_vhost(vhost) => {
                Ok(Access::of_token(grant.clone(), Name::truncated(vhost)))
            }
            Some(grant) => {
                Err(BrokerError::VhostAccessRefused { vhost: vhost.to_owned(), user: grant.user.to_string() })
            }
        }
    }
}
