//! Kafka's topics, consumer groups and ACLs.

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest, text};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_topics",
        rest: Rest::Columns,
        vhost: true,
        answer: table(
            "Listing topics in vhost {vhost} ...",
            &["name", "partition_count", "offsets", "bytes", "cleanup_policy", "partitions_without_leader"],
            6,
        ),
        about: "topics with their partitions and sizes",
        ..DONE
    },
    Command {
        name: "describe_topic",
        rest: Rest::Columns,
        answer: table(
            "Listing the topic's partitions ...",
            &[
                "partition",
                "leader",
                "first_offset",
                "end_offset",
                "bytes",
                "lag",
                "slowest_group",
                "replicas",
                "stream",
            ],
            8,
        ),
        about: "a topic's partitions, each with the group that lags most",
        ..NAMED
    },
    Command {
        name: "list_topic_config",
        rest: Rest::Columns,
        flags: &["all"],
        answer: table("Listing the topic's settings ...", &["name", "value", "origin", "has_effect"], 3),
        about: "a topic's settings, and where their values come from",
        details: "--all adds the settings that are accepted for compatibility and have no effect.",
        ..NAMED
    },
    Command {
        name: "create_topic",
        options: &[whole("partitions"), whole("replication_factor"), SET],
        answer: Answer::Done("Topic '{name}' was created in vhost '{vhost}'"),
        about: "create a topic",
        details: "It has one partition unless --partitions says otherwise. Settings have Kafka's names, and may have \
                  units: --set retention.ms=7d --set retention.bytes=10GiB",
        ..NAMED
    },
    Command {
        name: "configure_topic",
        options: &[SET],
        answer: Answer::Done("Topic '{name}' was configured in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "change settings of a topic",
        details: "--set retention.ms=7d sets a value, and --set retention.ms=default resets it. Other settings stay.",
        ..NAMED
    },
    Command {
        name: "extend_topic",
        options: &[whole("partitions")],
        required: &["partitions"],
        answer: Answer::Done("Topic '{name}' in vhost '{vhost}' has {partitions} partitions now"),
        about: "add partitions to a topic",
        details: "--partitions is the new total. Producers then send most keys to other partitions than before.",
        ..NAMED
    },
    Command {
        name: "trim_topic",
        options: &[text("before"), whole("partition")],
        required: &["before"],
        answer: table(
            "Trimming the topic ...",
            &["partition", "first_offset", "new_first_offset", "end_offset", "removed"],
            5,
        ),
        dry_run: DryRun::ByBroker,
        about: "remove the oldest records of a topic",
        details: "BEFORE is an offset, a time such as 2026-05-01T10:00:00Z, an age such as 7d, or latest for all \
                  records.",
        ..NAMED
    },
    Command {
        name: "delete_topic",
        answer: Answer::Done("Topic '{name}' was deleted in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "delete a topic with its records",
        ..NAMED
    },
    Command {
        name: "list_groups",
        rest: Rest::Columns,
        vhost: true,
        answer: table(
            "Listing consumer groups in vhost {vhost} ...",
            &["name", "state", "member_count", "lag", "delay_seconds", "topics", "type", "protocol", "node"],
            6,
        ),
        about: "consumer groups with their lag",
        ..DONE
    },
    Command {
        name: "describe_group",
        rest: Rest::Columns,
        answer: table(
            "Listing the group's partitions ...",
            &[
                "topic",
                "partition",
                "offset",
                "end_offset",
                "lag",
                "client_id",
                "host",
                "member",
                "committed_at",
            ],
            7,
        ),
        about: "a consumer group's offset, lag and client in each partition",
        ..NAMED
    },
    Command {
        name: "list_group_members",
        rest: Rest::Columns,
        answer: table(
            "Listing the group's members ...",
            &["client_id", "host", "instance_id", "id", "type"],
            4,
        ),
        about: "the members of a consumer group",
        ..NAMED
    },
    Command {
        name: "reset_group",
        options: &[text("to"), text("topic"), whole("partition")],
        required: &["to"],
        flags: &["dry_run"],
        answer: table(
            "Listing the group's offsets before and after the reset ...",
            &["topic", "partition", "offset", "new_offset", "lag", "new_lag", "end_offset"],
            6,
        ),
        about: "set where a consumer group continues",
        details: "TO is earliest, latest, an offset, a shift such as +1 or -100, a time such as 2026-05-01T10:00:00Z, \
                  or an age such as 15m. Stop the group's consumers first; --dry-run works while they run.",
        ..NAMED
    },
    Command {
        name: "delete_group",
        answer: Answer::Done("Group '{name}' was deleted in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "delete a consumer group that has no members",
        ..NAMED
    },
    Command {
        name: "list_acls",
        rest: Rest::Columns,
        vhost: true,
        answer: table("Listing ACLs in vhost {vhost} ...", ACL, ACL.len()),
        about: "Kafka's ACLs",
        ..DONE
    },
    Command {
        name: "add_acl",
        positional: ACCESS,
        options: &[text("address")],
        flags: &["prefixed", "deny"],
        answer: table("Adding ACLs in vhost {vhost} ...", ACL, ACL.len()),
        about: "allow or deny a user operations on topics or groups",
        details: "OPERATION is read, write, create, delete, alter, describe, describe_configs, alter_configs or all, \
                  or several with commas between them. RESOURCE is topic, group, transactional_id, or cluster with \
                  the NAME kafka-cluster. USER and NAME may be *.",
        ..NAMED
    },
    Command {
        name: "delete_acl",
        positional: &["id"],
        answer: Answer::Done("ACL '{id}' was deleted in vhost '{vhost}'"),
        dry_run: DryRun::ByBroker,
        about: "delete an ACL by the id that list_acls shows",
        ..NAMED
    },
    Command {
        name: "check_permission",
        positional: ACCESS,
        options: &[text("address")],
        answer: table(
            "Checking in vhost {vhost} ...",
            &["allowed", "decided_by", "acl", "acl_id", "reason"],
            5,
        ),
        about: "whether a user may do something, and which ACL decides",
        details: "The arguments are those of add_acl. RESOURCE may also be queue or exchange, with the OPERATION \
                  configure, write or read. The exit code is 0 for either answer.",
        ..NAMED
    },
];

/// A command about one object of a virtual host.
const NAMED: Command = Command { positional: &["name"], vhost: true, ..DONE };
const SET: CtlOption = CtlOption { name: "set", kind: OptionKind::Pairs, default: None };
const ACCESS: &[&str] = &["user", "operation", "resource", "name"];
const ACL: &[&str] = &["principal", "permission", "operation", "resource", "pattern", "name", "host", "id"];

const fn whole(name: &'static str) -> CtlOption {
    CtlOption { name, kind: OptionKind::Number, default: None }
}

/// A table of which the first `shown` columns are the usual ones.
const fn table(title: &'static str, columns: &'static [&'static str], shown: usize) -> Answer {
    Answer::Rows { title, shown: columns.split_at(shown).0, columns }
}
