//! Makes quotas hold for a whole cluster: each node tells the others what its clients have published and what its
//! queues store, and they charge that to their own accounts. No publisher waits for a report, and a lost one is not
//! repeated.

use std::sync::Arc;

use posthouse_model::limits::PublishLimits;
use serde::{Deserialize, Serialize};

use crate::admin::relay::Command;
use crate::broker::Broker;
use crate::clock::monotonic_us;
use crate::publish::quotas::account::{Account, Published};

/// A node's use of quotas.
#[derive(Serialize, Deserialize)]
pub(crate) struct QuotaReport {
    node: u16,
    uses: Vec<Use>,
}

impl Command for QuotaReport {
    const NAME: &str = "report_quotas";
    const IS_BULKY: bool = false;
    type Output = ();
}

#[derive(Serialize, Deserialize)]
struct Use {
    owner: Owner,
    /// Since the last report.
    published: Published,
    /// Absent if the others know it.
    stored_bytes: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Owner {
    Vhost(String),
    User(String),
}

impl Owner {
    fn quota(&self, broker: &Broker) -> Option<(Arc<Account>, PublishLimits)> {
        match self {
            Self::Vhost(name) => {
                broker.vhost(name).ok().map(|vhost| (vhost.account().clone(), vhost.publish_limits()))
            }
            Self::User(name) => broker
                .authorities()
                .user_limits(name)
                .map(|limits| (broker.accounts().of(name), limits.publish)),
        }
    }
}

impl QuotaReport {
    /// Tells the other nodes what is new, without waiting for them.
    #[inline]
    pub(crate) fn send(broker: &Broker) {
        if broker.requests.get().is_none() {
            return;
        }
        let mut uses = Vec::new();
        let mut add = |owner: fn(String) -> Owner, name: &str, account: &Account| {
            let (published, stored_bytes) =
                (account.meter.take_unreported(), account.stored.take_unreported());
            if published != Published::default() || stored_bytes.is_some() {
                uses.push(Use { owner: owner(name.to_owned()), published, stored_bytes });
            }
        };
        broker.vhosts().list().iter().for_each(|vhost| add(Owner::Vhost, vhost.name(), vhost.account()));
        broker.accounts().list().iter().for_each(|(user, account)| add(Owner::User, user, account));
        if !uses.is_empty() {
            drop(broker.call_others(&Self { node: broker.nodes().own.0, uses }));
        }
    }

    /// Charges another node's report to the accounts of this one.
    pub(crate) fn charge(self, broker: &Broker) {
        for Use { owner, published, stored_bytes } in self.uses {
            let Some((account, limits)) = owner.quota(broker) else { continue };
            account.meter.charge_reported(monotonic_us(), limits, published);
            if let Some(bytes) = stored_bytes {
                account.stored.note_reported(self.node, bytes);
            }
        }
    }
}
