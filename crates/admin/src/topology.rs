//! Declares and deletes exchanges and bindings for a caller that may block. Each call returns when its result survives
//! a restart, and the cluster has agreed on it.

use posthouse_node::cluster::shared::claims::Claim;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;
use posthouse_queue::topology::{BindingRecord, ExchangeRecord};

use super::Result;

/// Declares an exchange. Returns whether it existed.
pub fn declare_exchange(client: &mut Client, exchange: &ExchangeRecord) -> Result<bool> {
    let (claim, ()) = Claim::wait(client, |client, claim| client.claim_exchange(claim, exchange))?;
    client.broker.store().meta().flush()?;
    Ok(claim.existed)
}

/// Deletes an exchange; a missing one is no error.
pub fn delete_exchange(client: &mut Client, name: &str, if_unused: bool) -> Result<()> {
    client.delete_exchange(name, if_unused)?;
    let verified = client.verify_exchange_deletion(name, if_unused);
    client.broker.store().meta().flush()?;
    Ok(verified.wait()?)
}

/// Makes a binding.
pub fn bind(client: &mut Client, binding: &BindingRecord) -> Result<()> {
    loop {
        let claim = client.claim_history(binding).wait();
        client.bind_claimed(&mut LazyPublishing::default(), binding.clone(), claim)?;
        let stands = client.verify_binding(binding, false);
        client.broker.store().meta().flush()?;
        if stands.wait() {
            return Ok(());
        }
    }
}

/// Removes a binding; a missing one is no error.
pub fn unbind(client: &mut Client, binding: BindingRecord) -> Result<()> {
    client.unbind(binding)?;
    Ok(client.broker.store().meta().flush()?)
}
