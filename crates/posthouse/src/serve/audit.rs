//! Opens the audit log that the settings ask for.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use posthouse_audit::clock::Clock;
use posthouse_audit::keys::{PublicKey, SigningKey};
use posthouse_audit::log::{AuditLog, Options};
use posthouse_node::broker::Broker;
use posthouse_vhosts::clock;

use crate::cli::absolute;
use crate::config::Settings;

/// A log whose key has been read, and whose directory is untouched.
pub(super) struct Prepared(Options, SigningKey);

/// Closes the log when it is dropped, however the broker ends.
pub(super) struct Opened(Arc<AuditLog>);

/// Reads the key. Returns `None` if the log is off.
pub(super) fn prepare(settings: &Settings) -> Result<Option<Prepared>, String> {
    let audit = &settings.audit;
    let (dir, key) = match (&audit.dir, &audit.signing_key) {
        (Some(dir), Some(key)) if cfg!(feature = "audit") => (absolute(dir), absolute(key)),
        (Some(_), _) => {
            return Err(
                "audit.signing_key: expected a file, got none; posthouse audit make_key FILE makes one"
                    .to_owned(),
            );
        }
        (None, Some(_)) => {
            return Err("audit.dir: expected a directory beside audit.signing_key, got none".to_owned());
        }
        (None, None) => return Ok(None),
    };
    let key =
        SigningKey::read(&key).map_err(|error| format!("audit.signing_key: {}: {error}", key.display()))?;
    let earlier = audit.earlier_public_keys.iter().map(|file| {
        PublicKey::read(file)
            .map_err(|error| format!("audit.earlier_public_keys: {}: {error}", file.display()))
    });
    let earlier_keys = earlier.collect::<Result<_, _>>()?;
    let options = Options {
        dir,
        node: settings.node_name(),
        retention: audit.retention,
        clock: Clock(|| clock::is_trusted().then(|| UNIX_EPOCH + Duration::from_nanos(clock::now_ns()))),
        earlier_keys,
        on_failure: audit.on_failure,
    };
    Ok(Some(Prepared(options, key)))
}

impl Prepared {
    /// Gives the broker its log, before it serves anyone.
    pub(super) fn open(self, broker: &Broker) -> Result<Opened, String> {
        let shown = format!("audit.dir: {}", self.0.dir.display());
        let log = Arc::new(AuditLog::open(self.0, self.1).map_err(|error| format!("{shown}: {error}"))?);
        broker.audit_to(log.clone());
        Ok(Opened(log))
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.0.close();
    }
}
