//! The commands for backups and standbys say what they would lose, and their dry runs change nothing.

use posthouse_testkit::Broker;

use super::standbys::{NAME, Site, await_caught_up, status};
use super::tiering::warnings;
use super::{Vault, alone, files, run};

#[test]
fn pruning_names_its_backups_beforehand() {
    let (broker, vault) = (Broker::start(alone()), Vault::new());
    let target = vault.target();
    assert_eq!(broker.ctl(&["backup", &target, "--keep", "1", "--dry-run"]), "");
    assert!(!std::fs::exists(&target).unwrap());
    (0..3).for_each(|_| _ = broker.ctl(&["backup", &target]));
    let (backups, before) = (vault.list(), files(&target));
    let named =
        |said: String| Vec::from_iter(backups.iter().map(|row| said.contains(row["id"].as_str().unwrap())));
    assert_eq!(named(broker.ctl(&["backup", &target, "--keep", "2", "--dry-run"])), [true, true, false]);
    assert_eq!(
        named(run(&["backup", "prune", &target, "--keep", "2", "--dry-run"]).unwrap()),
        [true, false, false]
    );
    assert_eq!(files(&target), before);
    assert_eq!(named(warnings(&["backup", "prune", &target, "--keep", "2"])), [true, false, false]);
    assert_eq!(vault.list(), backups[1..]);
    assert!(broker.ctl_refused(&["cancel_backup", "--dry-run"]).contains("runs no backup"));
}

#[test]
fn dry_runs_neither_promote_nor_forget_a_standby_nor_cancel_a_demotion() {
    let east = Broker::start(alone());
    let site = Site::of(&east);
    let mut west = Broker::start(site.options([east.http_address()]));
    await_caught_up(&west);
    assert!(!west.ctl(&["promote_standby", "--dry-run"]).contains("confirmed"));
    assert!(west.ctl(&["promote_standby", "--force", "--dry-run"]).contains("seconds of the primary"));
    assert!(east.ctl(&["forget_standby", NAME, "--dry-run"]).contains("new full copy"));
    assert!(east.ctl_refused(&["forget_standby", "other", "--dry-run"]).contains("no standby"));
    assert_eq!(east.ctl(&["cancel_demotion", "--force", "--dry-run"]), "");
    assert!([&east, &west].iter().all(|site| status(site)["state"] == "following"));
    west.promote(&[]);
    assert!(east.ctl(&["cancel_demotion", "--force", "--dry-run"]).contains(NAME));
    assert!(east.http().get("problems").to_string().contains("demoted"));
}
