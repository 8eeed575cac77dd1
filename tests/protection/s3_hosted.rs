//! S3 as a provider runs it: with policies, outages, and a proxy on the way.

use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_testkit::{Broker, Process, TIMEOUT, free_address};

use super::s3_mock::{Bucket, Refusal, TARGET, reaching};
use super::{Vault, run_with};
use crate::management::eventually;

const DENIED: Refusal = (403, "AccessDenied");
const BUSY: Refusal = (503, "SlowDown");

fn await_status(broker: &Broker, text: &str) {
    eventually(|| broker.ctl(&["backup_status"]).contains(text).then_some(()));
}

fn scheduled(bucket: &Bucket) -> Broker {
    Broker::start(bucket.options().set("POSTHOUSE__BACKUP__TO", TARGET).set("POSTHOUSE__BACKUP__EVERY", "1h"))
}

#[test]
fn every_write_satisfies_object_lock_and_a_policy_that_demands_a_key() {
    let bucket = Bucket::start(None);
    bucket.refuse(|head| {
        let demands =
            ["\ncontent-md5: ", "signedheaders=content-md5;", "encryption: aws:kms\r", "key-id: alias/a\r"];
        // Amazon refuses the headers of encryption in other requests.
        demands.iter().any(|text| head.contains(text) != head.starts_with("put")).then_some(DENIED)
    });
    let options = bucket.options().set("POSTHOUSE__S3__KMS_KEY", "alias/a");
    let broker = Broker::start(options.clone());
    broker.ctl(&["backup", TARGET]);
    broker.ctl(&["backup", TARGET, "--keep", "1"]);
    assert_eq!(run_with(&options, &["backup", "verify", TARGET]).unwrap().matches(": ok").count(), 1);
}

#[test]
fn backup_waits_through_an_outage_and_says_why() {
    let bucket = Bucket::start(None);
    let refuse = |refusal: Refusal| bucket.refuse(move |head| head.contains("/objects/").then_some(refusal));
    refuse(BUSY);
    let broker = scheduled(&bucket);
    await_status(&broker, "retrying a request to S3: SlowDown");
    refuse((400, "RequestTimeout"));
    await_status(&broker, "retrying a request to S3: RequestTimeout");
    bucket.refuse(|_| None);
    eventually(|| broker.log().contains("backup done").then_some(()));
    assert!(!broker.ctl(&["backup_status"]).contains("retrying") && !broker.log().contains("backup failed"));
}

#[test]
fn retries_hold_up_neither_a_stop_nor_a_cancellation() {
    let bucket = Bucket::start(None);
    bucket.refuse(|head| (head.contains("/objects/") || head.starts_with("delete")).then_some(BUSY));
    let mut broker = scheduled(&bucket);
    await_status(&broker, "SlowDown");
    broker.restart();
    await_status(&broker, "SlowDown");
    broker.ctl(&["cancel_backup"]);
    await_status(&broker, "was cancelled");
}

#[test]
fn wrong_address_is_not_taken_for_an_outage() {
    let since = Instant::now();
    let refusal =
        run_with(&reaching(&format!("http://{}", free_address())), &["backup", "list", TARGET]).unwrap_err();
    assert!(refusal.contains("cannot connect") && since.elapsed() < TIMEOUT, "{refusal}");
}

#[test]
fn locks_that_cannot_be_deleted_stop_no_backup_and_no_pruning() {
    let bucket = Bucket::start(None);
    bucket.refuse(|head| head.starts_with("delete /bucket/locks/").then_some(DENIED));
    let unneeded = format!("objects/{}", "0".repeat(64));
    for key in ["locks/pruning-other", "locks/backup-other", &unneeded] {
        bucket.state.lock().objects.insert(key.to_owned(), (0, Vec::new()));
    }
    bucket.state.lock().minute = 2;
    let broker = Broker::start(bucket.options());
    for _ in 0..2 {
        broker.ctl(&["backup", TARGET, "--keep", "1"]);
    }
    assert!(!bucket.state.lock().objects.contains_key(&unneeded));
    bucket.refuse(|head| head.starts_with("delete").then_some(DENIED));
    broker.ctl(&["backup", TARGET, "--keep", "1"]);
    await_status(&broker, "old backups were not pruned");
    assert_eq!(
        run_with(&bucket.options(), &["backup", "verify", TARGET]).unwrap().matches(": ok").count(),
        2
    );
}

#[test]
#[ignore = "long: it waits twice for a lock of a minute to run out"]
fn neither_a_deletion_nor_a_manifest_outlives_its_lock() {
    let bucket = Bucket::start(None);
    let fail_from = |request: &'static str| {
        let mut began = None::<Instant>;
        bucket.refuse(move |head| {
            began = began.or(head.starts_with(request).then(Instant::now));
            (began?.elapsed() < Duration::from_secs(65)).then_some(BUSY)
        });
    };
    bucket.state.lock().objects.insert(format!("objects/{}", "0".repeat(64)), (0, Vec::new()));
    fail_from("delete /bucket/objects/");
    let refusal = run_with(&bucket.options(), &["backup", "prune", TARGET, "--keep", "1"]).unwrap_err();
    assert!(refusal.contains("out of reach during the pruning"), "{refusal}");
    bucket.state.lock().objects.clear();
    fail_from("put /bucket/backups/");
    let broker = scheduled(&bucket);
    await_status(&broker, "SlowDown");
    // As a pruning may, once the lock has run out.
    bucket.state.lock().objects.clear();
    await_status(&broker, "was deleted during the backup");
}

#[test]
#[allow(deprecated, reason = "this server needs no post-quantum key exchange")]
fn proxy_forwards_plain_requests_and_tunnels_the_others() {
    let (vault, address) = (Vault::new(), free_address());
    let (host, port) = address.rsplit_once(':').unwrap();
    let settings =
        format!("Listen {host}\nPort {port}\nBasicAuth ann s3cret\nLogFile {:?}\n", vault.path("log"));
    std::fs::write(vault.path("proxy"), settings + "LogLevel Connect\n").unwrap();
    let tinyproxy = posthouse_testkit::needs::installed("tinyproxy", "tinyproxy-bin");
    let _proxy = Process::spawn(Command::new(tinyproxy).args(["-d", "-c", &vault.path("proxy")]));
    eventually(|| TcpStream::connect(&address).ok());
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(vault.path("ca"), own.cert.pem()).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = own.signing_key.serialize_der().try_into().unwrap();
    let tls = Arc::new(tls.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    for (tls, request) in [(None, "PUT http://127.0.0.1"), (Some(tls), "CONNECT 127.0.0.1")] {
        let bucket = Bucket::start(tls);
        bucket.refuse(|head| head.contains("proxy-authorization").then_some(DENIED));
        let options = bucket.options().set("POSTHOUSE__S3__CA_FILE", vault.path("ca"));
        let options = options.set("POSTHOUSE__S3__PROXY", format!("http://ann:s3cret@{address}"));
        Broker::start(options.clone()).ctl(&["backup", TARGET]);
        assert!(std::fs::read_to_string(vault.path("log")).unwrap().contains(request));
        assert!(!run_with(&options, &["config"]).unwrap().contains("s3cret"));
    }
}
