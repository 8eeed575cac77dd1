//! OpenID Connect: where a provider has its endpoints, the keys of its tokens, and single sign-on.

pub(crate) mod discovery;
mod keys;
mod sign_on;

pub use discovery::{Discovery, check_url};
pub use keys::Keys;
pub use sign_on::{Flow, SignOn, SignOnSettings};
