//! Parts that a build may lack. A setting or command that needs one is refused, never ignored.

/// An optional part, and the commands and settings that need it.
struct Part {
    is_there: bool,
    name: &'static str,
    command: Option<&'static str>,
    /// A section of the settings.
    section: Option<&'static str>,
}

const PARTS: &[Part] = &[
    Part {
        is_there: cfg!(feature = "backups"),
        name: "backups",
        command: Some("backup"),
        section: Some("backup"),
    },
    Part {
        is_there: cfg!(feature = "backups"),
        name: "backups",
        command: Some("restore"),
        section: Some("s3"),
    },
    Part { is_there: cfg!(feature = "backups"), name: "standbys", command: None, section: Some("standby") },
    Part {
        is_there: cfg!(feature = "audit"),
        name: "audit log",
        command: Some("audit"),
        section: Some("audit"),
    },
    Part {
        is_there: cfg!(feature = "databases"),
        name: "databases",
        command: None,
        section: Some("database"),
    },
    Part {
        is_there: cfg!(feature = "completions"),
        name: "completions",
        command: Some("completions"),
        section: None,
    },
    Part { is_there: cfg!(feature = "bench"), name: "load generator", command: Some("bench"), section: None },
    Part {
        is_there: cfg!(feature = "cluster"),
        name: "cluster",
        command: Some("try_cluster"),
        section: Some("cluster"),
    },
    Part {
        is_there: cfg!(feature = "tokens"),
        name: "logins by token",
        command: None,
        section: Some("auth_oauth2"),
    },
    Part {
        is_there: cfg!(feature = "links"),
        name: "shovels or federation",
        command: None,
        section: Some("links"),
    },
    Part {
        is_there: cfg!(feature = "stream"),
        name: "stream protocol",
        command: None,
        section: Some("stream"),
    },
    Part { is_there: cfg!(feature = "tiering"), name: "tiering", command: None, section: Some("tiering") },
    Part { is_there: cfg!(feature = "openwire"), name: "OpenWire", command: None, section: Some("openwire") },
    Part { is_there: cfg!(feature = "stomp"), name: "STOMP", command: None, section: Some("stomp") },
    Part { is_there: cfg!(feature = "kafka"), name: "Kafka", command: None, section: Some("kafka") },
    Part { is_there: cfg!(feature = "ldap"), name: "LDAP", command: None, section: Some("auth_ldap") },
];

/// Returns the error for a subcommand that only other builds have.
pub(crate) fn refuse_command(command: &str) -> Option<String> {
    refuse(|part| part.command == Some(command))
}

/// Returns the error for a settings section that only other builds have.
pub(crate) fn refuse_section(section: &str) -> Option<String> {
    refuse(|part| part.section == Some(section))
}

fn refuse(is_asked_for: impl Fn(&Part) -> bool) -> Option<String> {
    let absent = PARTS.iter().find(|part| !part.is_there && is_asked_for(part))?;
    Some(format!("this build has no {}", absent.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parts_missing_from_the_build_are_refused() {
        let refused = |is_there: bool, why: &str| (!is_there).then(|| why.to_owned());
        let no_cluster = refused(cfg!(feature = "cluster"), "this build has no cluster");
        assert_eq!(refuse_section("cluster"), no_cluster);
        assert_eq!(refuse_command("try_cluster"), no_cluster);
        assert_eq!(
            refuse_command("bench"),
            refused(cfg!(feature = "bench"), "this build has no load generator")
        );
        let no_tokens = refused(cfg!(feature = "tokens"), "this build has no logins by token");
        assert_eq!(refuse_section("auth_oauth2"), no_tokens);
        assert_eq!((refuse_section("amqp"), refuse_command("serv")), (None, None));
    }
}
