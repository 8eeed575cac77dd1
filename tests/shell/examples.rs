//! The examples in the help of commands work.

use posthouse_testkit::Options;

use super::dry_runs::ctl;
use super::remote::Shell;
use crate::cluster::operating::topics::commit_offset;

#[test]
fn each_example_is_in_its_help_and_succeeds() {
    let shell = Shell::new();
    let (broker, https) = shell.start_with_tls(Options::log().kafka());
    ctl(&broker, &("create_topic clicks".to_owned() + &"; send_record clicks v".repeat(3)));
    commit_offset(std::slice::from_ref(&broker), "clicks", "billing");
    let variables = format!(
        "POSTHOUSE_PASSWORD='another long password' POSTHOUSE__SERVER__DATA_DIR={:?}",
        broker.data_dir()
    );
    let examples = include_str!("../../crates/posthouse/src/examples.txt").lines();
    for example in examples.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let command = example.split(' ').take(if example.starts_with("posthouse ctl") { 3 } else { 2 });
        let help = shell.prints(&format!("{} --help", Vec::from_iter(command).join(" ")));
        assert!(help.contains(example), "{example}: {help}");
        let line = example
            .replace("amqp://localhost", &format!("amqp://{}", broker.address()))
            .replace("mqtt://localhost", &format!("mqtt://{}", broker.mqtt_address()))
            .replace("http://localhost", &format!("http://{}", broker.http_address()));
        assert!(
            line != example || !line.contains("://") || line.contains("@broker.example"),
            "unknown host: {line}"
        );
        shell.prints(&format!("{variables} {}", line.replace("broker.example", &https)));
    }
}
