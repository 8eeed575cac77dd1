//! A restore continues streams with the objects that were uploaded after its backup.

use std::fs;
use std::ops::Range;

use posthouse_testkit::{Broker, FieldValue, Properties, Publish, table, text};

use super::tiering::{add_object, await_sweep, hasty, warnings};
use super::{Vault, alone, confirming, files, run, run_with, send};
use crate::durability::tiered::{Tier, await_local, declare, expect, keep};
use crate::management::eventually;

pub(crate) const ATTACH: &str = "--attach-tiered";

/// Publishes messages of 1 KiB to `orders`, each of which begins with its number.
pub(crate) fn publish(broker: &Broker, numbers: Range<u32>) {
    send(broker, "orders", numbers.map(|number| number.to_le_bytes().repeat(256)));
}

pub(crate) fn messages(broker: &Broker) -> u32 {
    broker.peer().counts(1, "orders").0
}

#[test]
fn release_of_a_lost_broker_announces_exactly_the_objects_that_it_deletes() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let mut original = Broker::start(hasty(tier.of(alone())));
    add_object(&original, 0);
    let (hold, first) = (original.ctl(&["list_tiering_holds", "name"]).trim().to_owned(), tier.objects());
    original.ctl(&["backup", &vault.target()]);
    (1..3).for_each(|number| add_object(&original, number));
    original.kill();

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display().to_string();
    let warned = warnings(&["restore", &vault.target(), "--data-dir", &path]);
    let copy = Broker::start_on(hasty(tier.of(alone())), dir);
    assert_eq!(messages(&copy), 1);
    let holds = || copy.ctl(&["list_tiering_holds", "name", "objects", "running"]);
    assert!(holds().contains(&format!("{hold}\t3\t")), "{}", holds());
    assert!(warned.contains("tiered messages (2) of stream 'orders'") && warned.contains(ATTACH), "{warned}");
    eventually(|| holds().contains(&format!("{hold}\t3\tfalse")).then_some(()));
    let lost = "stream 'orders' in vhost '/', offsets 1 to 2";
    let row = format!("2\ttiered objects\t{lost}\n");
    eventually(|| (copy.ctl(&["release_tiering_hold", &hold, "--dry-run"]) == row).then_some(()));
    let said = warnings(&["ctl", "--data-dir", &path, "release_tiering_hold", &hold]);
    assert!(said.contains(&format!("tiered objects (2): {lost}")), "{said}");
    await_sweep(&first);
    assert_eq!(tier.objects(), first);
}

#[test]
fn attached_objects_are_held_and_a_restored_broker_can_be_continued_too() {
    let (tier, vault) = (Tier::new(), Vault::new());
    vault.add_key();
    let options = vault.encrypting(hasty(tier.of(alone())));
    let original = Broker::start(options.clone());
    declare(&original);
    original.ctl(&["backup", &vault.target()]);
    add_object(&original, 0);
    let dir = tempfile::tempdir().unwrap();
    let words = ["restore", &vault.target(), ATTACH, "--data-dir", dir.path().to_str().unwrap()];
    assert!(run_with(&vault.encrypting(alone()), &words).unwrap_err().contains("tiering.to"));
    assert!(run_with(&options, &words).unwrap().contains("Attached 1 tiered message from"));
    original.ctl(&["delete_queue", "orders"]);
    await_sweep(&tier.objects());

    let copy = Broker::start_on(options.clone(), dir);
    copy.ctl(&["resume_external"]);
    copy.ctl(&["backup", &vault.path("second")]);
    add_object(&copy, 1);
    expect(&super::restored(&vault.path("second"), options, &[ATTACH]), 0..2);
}

#[test]
fn damaged_or_missing_object_ends_the_attached_part_and_a_dry_run_says_so() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let mut original = Broker::start(tier.of(alone()));
    add_object(&original, 0);
    original.ctl(&["backup", &vault.target()]);
    (1..4).for_each(|number| add_object(&original, number));
    original.kill();
    let (target, dir, before) = (vault.target(), vault.path("data"), files(tier.path()));
    let rehearse = || run(&["restore", &target, "--data-dir", &dir, ATTACH, "--dry-run"]);
    assert!(rehearse().unwrap().contains("1 queue, 4 messages."));
    assert!(files(tier.path()) == before && !fs::exists(&dir).unwrap());

    let third = tier.objects().remove(2);
    fs::write(&third, &fs::read(&third).unwrap()[..1000]).unwrap();
    assert!(rehearse().unwrap_err().contains(third.to_str().unwrap()));
    // A restore that does not reach its end has given its warning too.
    let failed = run(&["restore", &target, "--data-dir", &dir, ATTACH]).unwrap_err();
    assert!(failed.starts_with("posthouse: restore: warning: transactions may be there in part"), "{failed}");
    assert_eq!(messages(&vault.restored(tier.of(alone()), &[ATTACH, "--partial"])), 2);
    fs::remove_file(third).unwrap();
    let said = rehearse().unwrap();
    assert!(said.contains("2 messages.") && said.contains("1\ttiered messages\tstream 'orders'"), "{said}");
}

#[test]
fn empty_stream_begins_at_the_oldest_object_that_is_left() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let original = Broker::start(tier.of(alone()));
    declare(&original);
    original.ctl(&["backup", &vault.target()]);
    (0..3).for_each(|number| add_object(&original, number));
    fs::remove_file(&tier.objects()[0]).unwrap();
    let mut copy = vault.restored(tier.of(alone()), &[ATTACH]);
    publish(&copy, 3..4);
    copy.restart();
    assert_eq!(messages(&copy), 3);
    expect(&copy, 1..4);
}

#[test]
fn publisher_of_attached_messages_is_known_and_a_repeated_upload_is_passed_over() {
    let (tier, vault) = (Tier::new(), Vault::new());
    let publish_with_id = |broker: &Broker, id| {
        let headers =
            [("x-stream-publisher-reference", text("app")), ("x-stream-publishing-id", FieldValue::I64(id))];
        let properties = Properties { headers: Some(table(headers)), ..Properties::default() };
        let mut peer = confirming(broker);
        peer.publish_with(1, &Publish { properties, ..Publish::to("", "orders") });
        peer.confirmed(1, 1);
        messages(broker)
    };
    let mut original = Broker::start(tier.of(alone()));
    declare(&original);
    publish_with_id(&original, 1);
    original.ctl(&["backup", &vault.target()]);
    original.fail_at("tiering.verified", "pause");
    keep(&original, 0);
    original.await_fail_point("tiering.verified");
    publish_with_id(&original, 2);
    original.kill();
    original.start_again();
    await_local(&original, "orders", 0);
    assert_eq!(tier.objects().len(), 2);
    let copy = vault.restored(tier.of(alone()), &[ATTACH]);
    assert_eq!([messages(&copy), publish_with_id(&copy, 2), publish_with_id(&copy, 3)], [2, 2, 3]);
}
