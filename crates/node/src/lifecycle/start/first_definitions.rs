//! Creates the definitions that a broker is started with, or those of a new one.

use std::thread::JoinHandle;

use posthouse_auth::authorities::{AuthError, AuthSettings};
use posthouse_auth::password::{PasswordError, PasswordHash};
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::vhost::metadata::VhostMetadata;

use crate::actions::AdminError;
use crate::broker::Broker;
use crate::lifecycle::start::{StartError, StartOptions, StorageMode};

/// Definitions that a broker is started with.
#[derive(Clone, Debug)]
pub struct FirstDefinitions {
    /// Their files, in order.
    pub files: Vec<DefinitionsFile>,
    /// Imports those: `import_at_start` of `posthouse_admin`.
    pub import: fn(&Broker, &[DefinitionsFile]) -> Result<(), AdminError>,
}

/// A file of definitions.
#[derive(Clone, Debug)]
pub struct DefinitionsFile {
    /// Its name, for errors.
    pub name: String,
    /// Its JSON.
    pub document: Vec<u8>,
}

/// Creates the first definitions of a cluster: the virtual host and the user of a new broker, or those that are to be
/// imported.
///
/// # Errors
/// They are invalid, or the nodes do not commit them.
pub fn define_first(broker: &Broker, options: &StartOptions) -> Result<(), StartError> {
    define(broker, options, None)?;
    Ok(broker.store().meta().flush()?)
}

pub(super) fn define(
    broker: &Broker,
    options: &StartOptions,
    hashing: Option<Hashing>,
) -> Result<(), StartError> {
    match &options.definitions {
        Some(FirstDefinitions { files, import }) => Ok(import(broker, files)?),
        None => first_start(broker, &options.default_user, hashing),
    }
}

/// A password being hashed on a thread of its own.
pub(super) type Hashing = JoinHandle<Result<PasswordHash, PasswordError>>;

/// Starts hashing the default user's password if this seems to be a first start: it takes as long as everything else.
pub(super) fn hash_ahead(options: &StartOptions) -> Result<Option<Hashing>, StartError> {
    let is_new = match &options.storage_mode {
        StorageMode::InMemory => true,
        StorageMode::InDirectory { path, .. } => !path.exists(),
    };
    if !is_new || options.definitions.is_some() || options.nodes.is_some() {
        return Ok(None);
    }
    let (password, settings) = (options.default_user.1.clone(), options.auth.clone());
    let hash = move || hash_first(&password, &settings);
    Ok(Some(std::thread::Builder::new().name("hash".into()).spawn(hash)?))
}

/// Hashes the default user's password.
fn hash_first(password: &str, settings: &AuthSettings) -> Result<PasswordHash, PasswordError> {
    settings.check_password_rules(password.as_bytes())?;
    match password {
        // This password is in every manual: a hash that is slow to guess would protect nothing, and delay the start. It
        // has no key for SCRAM.
        "guest" if !settings.scram => PasswordHash::rabbitmq_sha256(password.as_bytes()),
        _ => settings.hash(password.as_bytes()),
    }
}

/// Creates the virtual host and the user of a new broker.
fn first_start(
    broker: &Broker,
    default_user: &(String, String),
    hashing: Option<Hashing>,
) -> Result<(), StartError> {
    let (authorities, vhost, mut user) =
        (broker.authorities(), &broker.settings().defaults.vhost, Vec::new());
    if authorities.users().is_empty() {
        let (name, password) = default_user;
        let hashed = hashing.and_then(|hashing| hashing.join().ok());
        let hashed = hashed.unwrap_or_else(|| hash_first(password, authorities.settings()));
        user = authorities.add_user_with(name, Some(hashed.map_err(AuthError::from)?))?;
        let defaults = &broker.settings().defaults;
        let [configure, write, read] = &defaults.user_permissions;
        user.extend(authorities.set_user_tags(name, defaults.user_tags.clone())?);
        user.extend(authorities.set_permissions(name, vhost, configure, write, read)?);
        broker.note_new_user();
    }
    if broker.vhosts().list().is_empty() {
        let description = "Default virtual host".to_owned();
        let metadata = VhostMetadata { description, ..VhostMetadata::default() };
        // In one step: other nodes of a new cluster serve clients as soon as they have any definition.
        broker.add_vhost_with(vhost, DeclarationId::draw(), metadata, &user);
        broker.apply_vhost_rules(vhost);
    } else {
        broker.store().persist_auth(&user);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use posthouse_model::sync::Mutex;
    use posthouse_storage::meta::{Consensus, MetaError, MetaOp, MetaPos, MetaTable, MetaWaiter};
    use posthouse_vhosts::replication::nodes::Nodes;

    use super::*;
    use crate::lifecycle::start::{start, testing};

    /// Records the tables of each change.
    #[derive(Default)]
    struct Noted(Mutex<Vec<Vec<MetaTable>>>);

    impl Consensus for Noted {
        fn propose(&self, ops: Vec<MetaOp>) -> MetaPos {
            let table = |op: &MetaOp| match op {
                MetaOp::Put { table, .. } | MetaOp::Delete { table, .. } => *table,
            };
            self.0.lock().push(ops.iter().map(table).collect());
            MetaPos(0)
        }

        fn decided(&self) -> MetaPos {
            MetaPos(u64::MAX)
        }

        fn notify_when_decided(&self, _: MetaPos, waiter: Arc<dyn MetaWaiter>) {
            waiter.committed(self.decided());
        }

        fn wait(&self) -> Result<(), MetaError> {
            Ok(())
        }

        fn is_congested(&self) -> bool {
            false
        }
    }

    #[test]
    fn first_virtual_host_and_user_are_proposed_together() {
        let in_cluster = || StartOptions {
            nodes: Some(Nodes::default()),
            ..testing::options(StorageMode::InMemory, testing::PLENTY_BYTES)
        };
        let broker = start(in_cluster()).unwrap();
        let noted = Arc::<Noted>::default();
        broker.store().shared_meta().share(noted.clone());
        define_first(&broker, &in_cluster()).unwrap();
        let first = &noted.0.lock()[0];
        for table in [MetaTable::Vhosts, MetaTable::Users, MetaTable::Permissions] {
            assert!(first.contains(&table), "{table:?} are not in {first:?}");
        }
    }
}
