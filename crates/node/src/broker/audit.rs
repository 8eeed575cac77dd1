//! The broker's audit log, if it has one.

use std::sync::Arc;

use posthouse_audit::log::AuditLog;

use super::Broker;

impl Broker {
    /// Turns the audit log on. Only the first call has an effect.
    pub fn audit_to(&self, log: Arc<AuditLog>) {
        let _ = self.audit.set(log);
    }

    /// The audit log of this node; none if it is off.
    #[inline]
    pub fn audit(&self) -> Option<&Arc<AuditLog>> {
        self.audit.get()
    }
}
