//! What `posthouse config` prints, and brokers that are started from that.

use std::fs;
use std::path::Path;

use posthouse_testkit::program;

/// Returns all that the command prints, complaints too.
fn config(file: &Path, env: &[(&str, &str)]) -> String {
    let output = program().args(["config", "--config"]).arg(file).envs(env.iter().copied()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn no_url_is_printed_with_its_secrets() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (setting, shown) in [
        ("database.a.url = 'postgres://h/d?user=a@b&password=s3cret'", "postgres://h/d?user=a%40b\""),
        ("database.a.url = 'postgres://h:1/d?password=s3cret@s3cret'", "postgres://h:1/d\""),
        ("auth_http.user_path = 'http://h:1/a?user=a@b&password=s3cret'", "http://h:1/a?***"),
        ("auth_http.user_path = 'htp://h/a?user=a@b&password=s3cret'", "htp://h/a?***"),
        ("auth_http.user_path = 'http://a:s3cret/s3cret@h/a'", "http://***@h/a"),
        ("auth_oauth2.issuer = 'https://a:s3cret@h'", "https://***@h"),
        ("auth_ldap.servers = ['ldap://a:s3cret@h']", "ldap://***@h"),
        ("telemetry.collector = 'http://h?key=s3cret'", "http://h?***"),
        ("standby.of = ['http://a:s3cret@h']", "http://***@h"),
    ] {
        fs::write(&file, setting).unwrap();
        let printed = config(file.path(), &[]);
        assert!(printed.contains(shown) && !printed.contains("s3cret"), "{setting}: {printed}");
    }
    let misplaced = program().args(["config", "amqp://a:s3cret@h"]).output().unwrap();
    assert!(String::from_utf8(misplaced.stderr).unwrap().contains("'amqp://***@h'"));
}
