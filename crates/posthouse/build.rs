//! Has the linker put the functions on a message's path next to each other.
//!
//! After an idle moment a processor has forgotten where they are, and each page of code costs a walk of the page
//! tables. Packed together they take a sixth less time for a lone message. `benches/hot-functions` writes the list; a
//! function that was renamed since merely stays where it is.

use std::path::Path;
use std::{env, fs, io};

const LIST: &str = "hot-functions.txt";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={LIST}");
    let variable = |name| env::var(name).unwrap_or_default();
    // The target's default linker reads such scripts. mold and gold do not.
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let is_default_linker = variable("RUSTC_LINKER").is_empty() && !flags.contains("link");
    if variable("PROFILE") != "release"
        || variable("TARGET") != "x86_64-unknown-linux-gnu"
        || !is_default_linker
    {
        return Ok(());
    }
    let list = fs::read_to_string(LIST)?;
    let symbols = list.lines().filter(|line| !line.starts_with('#'));
    let sections: Vec<_> = symbols.map(|symbol| format!("*(.text.{symbol})")).collect();
    let script = Path::new(&variable("OUT_DIR")).join("hot-functions.ld");
    fs::write(
        &script,
        format!("SECTIONS {{ .text.hot : {{ {} }} }} INSERT BEFORE .text;", sections.join("\n")),
    )?;
    println!("cargo::rustc-link-arg-bins=-T{}", script.display());
    Ok(())
}
