//! `make_certificates`: certificates to try TLS with.

use std::fmt::Write;
use std::path::Path;

use posthouse_tls::generate;
use serde_json::{Value, json};

use super::client::CtlError;
use super::command_line::{Formatter, Request};

/// Writes the certificates and returns instructions for their use.
pub(super) fn make(request: &Request) -> Result<String, CtlError> {
    if let Some(node) = request.node.as_ref().filter(|node| !node.is_local) {
        return Err(CtlError::Usage(format!("--node: expected a node on this machine, got {:?}", node.name)));
    }
    let text = |name: &str| request.args.get(name).and_then(Value::as_str).unwrap_or_default();
    let hosts: Vec<String> = match text("hosts") {
        "" => this_machine(),
        hosts => hosts.split(',').map(|host| host.trim().to_owned()).collect(),
    };
    let directory = Path::new(text("directory"));
    let files = generate::make_certificates(directory, hosts, text("client"));
    let files = files.map_err(|problem| CtlError::State(problem.to_string()))?;
    let names: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();
    let mut said = String::new();
    match request.formatter {
        Formatter::Json => said = format!("{}\n", json!({"files": names})),
        Formatter::Table => names.iter().for_each(|name| {
            // Writing to a string cannot fail.
            let _ = writeln!(said, "{name}");
        }),
    }
    Ok(said)
}

fn this_machine() -> Vec<String> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_name = |name: &String| !name.is_empty() && name != "localhost" && name.is_ascii();
    let known = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    known.into_iter().chain(Some(host).filter(is_name)).collect()
}
