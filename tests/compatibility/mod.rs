//! Programs of releases 0.3 and 0.4 keep working, and a data directory keeps the behaviour of its release.

mod messages;
mod streams;

use std::sync::Arc;

use posthouse_storage::meta::{MetaOp, MetaStore, MetaTable};
use posthouse_testkit::{Broker, Options, Queue, StompPeer, table, text};

use crate::protection::standbys::{Site, await_caught_up};
use crate::protection::{Vault, alone};
use crate::shell::rabbitmq_names::{called, outcome};

const PARAMETER: &str = "posthouse_compatibility";

pub(crate) fn choose(broker: &Broker, compatibility: &str) {
    broker.ctl(&["set_global_parameter", PARAMETER, &format!("\"{compatibility}\"")]);
}

/// Restarts a broker without the marks that releases after the given one leave in a data directory.
pub(crate) fn upgrade_from(broker: &mut Broker, release: &str) {
    broker.stop();
    let fatal = Arc::new(|why: &str| panic!("{why}"));
    let meta = MetaStore::open(&broker.data_dir().join("meta.redb"), fatal).unwrap();
    let marks = [
        ("0.4", "subscriptions_checked"),
        ("0.4", "validations_checked"),
        ("0.5", "compatibility_checked"),
        ("0.5", "behaviour_checked"),
    ];
    let later = marks.into_iter().filter(|(since, _)| *since > release);
    meta.store(later.map(|(_, key)| MetaOp::Delete { table: MetaTable::System, key: key.into() }).collect());
    meta.close().unwrap();
    drop(meta);
    broker.start_again();
}

/// Returns the release whose meaning a comma in a destination has.
pub(crate) fn behaviour(broker: &Broker) -> &'static str {
    StompPeer::guest(broker.stomp_address()).call("SEND destination:/queue/prices,eu", "");
    let mut peer = broker.peer();
    match ["prices,eu", "prices", "eu"].map(|queue| peer.delete(1, queue)) {
        [1, 0, 0] => "0.3",
        [0, 1, 1] => "0.4",
        other => panic!("{other:?}"),
    }
}

#[test]
fn directory_keeps_the_behaviour_of_its_release_until_an_operator_chooses() {
    let mut broker = Broker::start(alone().stomp());
    assert_eq!(behaviour(&broker), "0.4");
    for release in ["0.4", "0.3"] {
        upgrade_from(&mut broker, release);
        assert_eq!(behaviour(&broker), release);
        broker.restart();
        assert_eq!(behaviour(&broker), release);
        assert!(broker.ctl(&["list_global_parameters"]).contains(release));
        broker.ctl(&["clear_global_parameter", PARAMETER]);
    }
    assert!(broker.ctl_refused(&["set_global_parameter", PARAMETER, "0.2"]).contains("got 0.2"));
    assert_eq!(behaviour(&broker), "0.4");
    broker.restart();
    assert_eq!(behaviour(&broker), "0.4");
    broker.ctl(&["set_global_parameter", PARAMETER, "0.3"]);
    assert_eq!(behaviour(&broker), "0.3");
}

#[test]
fn backups_and_standbys_keep_the_behaviour() {
    for release in ["0.3", "0.4"] {
        let mut primary = Broker::start(alone());
        upgrade_from(&mut primary, release);
        let vault = Vault::new();
        primary.ctl(&["backup", &vault.target()]);
        assert_eq!(behaviour(&vault.restored(alone().stomp(), &[])), release);
        let site = Site::of(&primary);
        let mut standby = Broker::start(site.options([primary.http_address()]).stomp());
        await_caught_up(&standby);
        standby.promote(&[]);
        assert_eq!(behaviour(&standby), release);
    }
}

#[test]
fn rabbitmqctl_quotes_arguments_only_since_0_4() {
    let broker = Broker::start(Options::log());
    broker.peer().declare(1, &Queue { arguments: table([("own", text("value"))]), ..Queue::durable("q") });
    for (release, expected) in [("0.3", "{own,value}"), ("0.4", r#"{"own","value"}"#)] {
        choose(&broker, release);
        let (_, listed) = outcome(&mut called("rabbitmqctl -s list_queues arguments", broker.data_dir()));
        assert!(listed.contains(expected), "{listed}");
    }
}
