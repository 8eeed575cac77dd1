//! Finds the node that an operator means by `--node`.

use serde::{Deserialize, Serialize};

/// The node that a request is for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Addressee {
    /// Its name, as it was given.
    pub name: String,
    /// Whether that has no host, or one that stands for the operator's machine.
    #[serde(default)]
    pub is_local: bool,
}

impl Addressee {
    /// Returns the node that is meant. `own` is the broker on the operator's machine, and `nodes` are those of its
    /// cluster. Without any, every local name means that broker, as scripts for RabbitMQ expect.
    ///
    /// # Errors
    /// No node has the name; the reason is one line.
    pub fn find<'a>(&self, own: &'a str, nodes: &[&'a str]) -> Result<&'a str, String> {
        let Self { name, is_local } = self;
        if name == own || nodes.is_empty() && *is_local {
            return Ok(own);
        }
        if nodes.is_empty() {
            return Err(format!("--node: expected the node on this machine, {own}, got {name:?}"));
        }
        let (prefix, host) = name.split_once('@').unwrap_or((name, ""));
        let short_host = host.split('.').next();
        let own_host = own.split_once('@').map(|(_, host)| host).filter(|_| *is_local);
        let on = |host| nodes.iter().copied().find(|node| node.split_once('@') == Some((prefix, host)));
        let found = [Some(host), short_host, own_host].into_iter().flatten().find_map(on);
        found.ok_or_else(|| format!("--node: expected one of {}, got {name:?}", nodes.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standalone_broker_answers_to_any_local_name() {
        let cluster = ["rabbit@a", "hare@a", "rabbit@b"];
        for (name, is_local, in_cluster, alone) in [
            ("rabbit@a", false, Some("rabbit@a"), true),
            ("rabbit", true, Some("rabbit@a"), true),
            ("hare@localhost", true, Some("hare@a"), true),
            ("rabbit@b", true, Some("rabbit@b"), true),
            ("rabbit@b.example.org", false, Some("rabbit@b"), false),
            ("rabbit@c", false, None, false),
            ("b", true, None, true),
            ("", true, None, true),
        ] {
            let addressee = Addressee { name: name.to_owned(), is_local };
            assert_eq!(addressee.find("rabbit@a", &cluster).ok(), in_cluster, "{name}");
            assert_eq!(addressee.find("rabbit@a", &[]).is_ok(), alone, "{name}");
        }
    }
}
