//! The chain across kills, its verification, and a directory that cannot be written.

use posthouse_testkit::{Broker, Options, Queue, program};
use serde_json::json;

use super::{Audit, files_in, lines, search};
use crate::management::eventually;

#[test]
fn change_that_survives_a_kill_has_its_record_and_tampering_is_named() {
    let audit = Audit::new();
    let mut broker = audit.start();
    for round in 0..3 {
        broker.ctl(&["add_vhost", &format!("v{round}")]);
        broker.kill();
        broker.start_again();
    }
    assert_eq!(lines(&search(&broker, "outcome=begun"), "object"), ["v0", "v1", "v2"]);
    assert_eq!(search(&broker, "action=start")[3]["details"]["last_stop"], "abrupt");
    let log = broker.stop_for_log();
    let head = log.rsplit_once("head=").unwrap().1.split_whitespace().next().unwrap();
    assert_eq!(audit.verify(0, &["--head", head]), Ok(()));

    let (file, text) = (files_in(&audit.dir(0)).remove(0), audit.text());
    let verify = |text: &str| {
        std::fs::write(&file, text).unwrap();
        audit.verify(0, &["--head", head]).unwrap_err()
    };
    let altered = verify(&text.replacen("\"v0\"", "\"v9\"", 1));
    assert!(altered.contains("record 2 is altered") && altered.contains("line 2"), "{altered}");
    let (rest, _) = text.trim_end().rsplit_once('\n').unwrap();
    assert!(verify(rest).contains(&format!("record {} is missing", text.lines().count())));
    assert!(verify(&text.replace('\n', "\r\n")).contains("CRLF"));
}

#[test]
fn failing_log_is_visible_and_refuses_operators_unless_told_to_continue() {
    for (on_failure, status) in [("refuse", 503), ("continue", 201)] {
        let audit = Audit::new();
        let options = audit.of(0, Options::memory().http()).set("POSTHOUSE__AUDIT__ON_FAILURE", on_failure);
        let broker = Broker::start(options);
        let http = broker.http();
        let is_up =
            |value| broker.metrics().text("/metrics").1.contains(&format!("posthouse_audit_up {value}"));
        assert!(is_up(1));
        std::fs::rename(audit.dir(0), audit.path("away")).unwrap();
        assert_eq!(http.send("PUT", "vhosts/v", &json!({})).0, status);
        assert_eq!(http.ask("GET", "vhosts/v").0 == 200, on_failure == "continue");
        if on_failure == "refuse" {
            assert!(broker.ctl_refused(&["export_definitions", "-"]).contains("audit log cannot be written"));
        }
        broker.peer().declare(1, &Queue::durable("meanwhile"));
        assert_eq!((is_up(0), &http.get("problems")[0]["problem"]), (true, &json!("audit")));
        eventually(|| broker.log().contains("the audit log cannot be written").then_some(()));

        std::fs::rename(audit.path("away"), audit.dir(0)).unwrap();
        eventually(|| is_up(1).then_some(()));
        assert_eq!(lines(&search(&broker, "object=meanwhile"), "action"), ["declare_queue"]);
        assert_eq!(http.send("PUT", "vhosts/w", &json!({})).0, 201);
        assert_eq!(audit.verify(0, &[]), Ok(()));
    }
}

#[test]
fn missing_or_wrong_key_refuses_the_start_before_any_file_is_made() {
    let audit = Audit::new();
    for (key, said) in [("none", "make_key"), ("absent", "No such file"), ("key.pub", "BEGIN PRIVATE KEY")] {
        let mut command = program();
        command.current_dir(audit.path("")).args(["serve", "--data-dir", "data"]);
        command.env("POSTHOUSE__AUDIT__DIR", "log").env("POSTHOUSE__AUDIT__SIGNING_KEY", key);
        let output = command.output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(said),
            "{output:?}"
        );
        assert_eq!(files_in(&audit.path("")).len(), 2);
    }
}
