//! The examples in the help of commands. A test runs all lines of `examples.txt` in order.

/// Returns the section of a help page with the examples of a command, such as `ctl get`; empty if there are none.
pub(crate) fn of(command: &str) -> String {
    let start = format!("posthouse {command} ");
    let own = include_str!("examples.txt").lines().filter(|line| format!("{line} ").starts_with(&start));
    let lines: String = own.flat_map(|line| ["  ", line, "\n"]).collect();
    if lines.is_empty() { lines } else { format!("Examples:\n{lines}") }
}
