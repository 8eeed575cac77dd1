//! A broker that was restored from a backup, or promoted by force, leaves everything outside it alone until an operator
//! says otherwise, because the original may still run. The mark is a global parameter, so nodes that join it later know
//! it too.

use posthouse_storage::meta::{MetaError, MetaOp};
use posthouse_vhosts::definitions::records;

use crate::broker::Broker;

/// The name of the parameter. Its value is the id of the backup, or `standby`.
pub const PARAMETER: &str = "restored_from_backup";

/// What bridges, links, databases and backups report meanwhile.
const PAUSED: &str = "paused, because this broker was restored from a backup or promoted by force: use posthouse ctl \
                      resume_external";

/// Returns the definition that marks a restored broker.
pub fn mark(backup: &str) -> MetaOp {
    records::put_global_parameter(PARAMETER, &backup.into())
}

impl Broker {
    /// Why bridges, links, databases with a URL and backups must wait, if they must.
    pub fn external_pause(&self) -> Option<&'static str> {
        let demoted = self.is_demoted().then_some("paused, because this broker was demoted for its standby");
        demoted.or_else(|| self.parameters().look(PARAMETER, |_| PAUSED))
    }
}

/// Ends the pause. Returns whether there was one.
///
/// # Errors
/// That cannot be stored.
pub fn resume_external(broker: &Broker) -> Result<bool, MetaError> {
    let was_paused = broker.parameters().remove(broker.store(), broker.events(), PARAMETER);
    broker.store().meta().flush().map(|()| was_paused)
}
