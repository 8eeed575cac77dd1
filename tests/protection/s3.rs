//! Backups in a real S3 server.

use posthouse_testkit::s3::{KEY_ID, S3, SECRET};
use posthouse_testkit::{Broker, Queue};

use super::{Vault, alone, contents, restored, run_with, send};

#[test]
fn encrypted_backups_are_written_pruned_verified_and_restored() {
    const TARGET: &str = "s3://backups/prod";
    let (server, vault) = (S3::start(), Vault::new());
    vault.add_key();
    let log_in = |secret: &str| {
        let file =
            format!("[default]\r\naws_access_key_id = {KEY_ID}\r\naws_secret_access_key = {secret}\r\n");
        std::fs::write(vault.path("credentials"), file).unwrap();
    };
    let without_login = vault
        .encrypting(alone())
        .set("POSTHOUSE__S3__ENDPOINT", server.endpoint())
        .set("AWS_ACCESS_KEY_ID", "");
    assert!(
        run_with(&without_login, &["backup", "list", TARGET])
            .unwrap_err()
            .contains("expected AWS_ACCESS_KEY_ID")
    );
    let options = without_login.set("POSTHOUSE__S3__CREDENTIALS", vault.path("credentials"));
    let brokers = [Broker::start(options.clone())];
    let broker = &brokers[0];
    log_in("a-wrong-secret");
    let refusal = broker.ctl_refused(&["backup", TARGET]);
    assert!(refusal.contains("SignatureDoesNotMatch"), "{refusal}");
    log_in(SECRET);
    broker.ctl(&["backup", TARGET]);
    contents::fill(&brokers);
    broker.peer().declare(1, &Queue::durable("large"));
    send(broker, "large", (0..20).map(|number| vec![number; 1 << 20]));
    broker.ctl(&["backup", TARGET, "--keep", "1"]);
    assert_eq!(run_with(&options, &["backup", "verify", TARGET]).unwrap().matches(": ok").count(), 1);
    let copy = restored(TARGET, options, &[]);
    assert_eq!(copy.peer().counts(1, "large").0, 20);
    contents::check(&copy);
    let shown = broker.log() + &broker.ctl(&["backup_status"]);
    assert!(!shown.contains(SECRET) && !shown.contains("a-wrong-secret"));
}
