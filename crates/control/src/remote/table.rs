//! Reads `commands.txt`, which says for each command whether another machine may send it, and who.

/// From where a command may come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Only from the node's own machine.
    Local,
    /// The broker never gets this name: `ctl` answers by itself, or sends other commands.
    Composed,
    /// Also from a user of the HTTP API.
    Remote {
        /// The tag that the user needs, unless the user is an administrator.
        tag: &'static str,
        /// Whether the command may change messages or definitions, which a demoted broker refuses.
        changes: bool,
        /// Whether the user must see the virtual host of the command.
        is_in_vhost: bool,
    },
}

/// Returns the reach of a command; none if the table lacks the command, or its line is malformed.
pub fn reach(command: &str) -> Option<Reach> {
    include_str!("commands.txt").lines().find_map(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        let (reach, names) = match &words[..] {
            ["local", names @ ..] => (Reach::Local, names),
            ["composed", names @ ..] => (Reach::Composed, names),
            [
                tag @ ("management" | "policymaker" | "monitoring" | "administrator"),
                effect @ ("reads" | "changes"),
                scope @ ("vhost" | "all"),
                names @ ..,
            ] => {
                (Reach::Remote { tag, changes: *effect == "changes", is_in_vhost: *scope == "vhost" }, names)
            }
            _ => return None,
        };
        names.contains(&command).then_some(reach)
    })
}

/// Returns the reason for which a local command is refused to a remote user.
pub fn only_local(command: &str) -> String {
    format!("{command} works only on the broker's own machine, without a context or --url")
}
