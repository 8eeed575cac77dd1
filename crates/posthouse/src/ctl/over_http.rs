//! Sends commands to a remote broker through its HTTP API.

use std::sync::Arc;
use std::time::Duration;

use posthouse_control::remote::table::{self, Reach};
use serde_json::Value;

use super::Manner;
use super::client::{self, CtlError};
use super::command_line::Request;
use super::commands::Answer;
use crate::remote::TlsFiles;
use crate::remote::api::Api;
use crate::remote::context::Context;

/// Variables by which a script names a local broker.
const LOCAL_VARIABLES: [&str; 2] = ["POSTHOUSE__SERVER__DATA_DIR", "POSTHOUSE__SERVER__CONTROL_SOCKET"];

// The flags that name a remote broker.
#[derive(clap::Args, Debug)]
pub(crate) struct RemoteArgs {
    /// A remote broker that "posthouse context add" has saved
    #[arg(long, value_name = "NAME")]
    pub(super) context: Option<String>,
    /// The HTTP API of a remote broker, such as `https://USER@HOST`
    #[arg(long)]
    pub(super) url: Option<String>,
    #[command(flatten)]
    pub(super) tls: TlsFiles,
}

/// Gives a request the API and the default virtual host of the remote broker that it is for, if any.
pub(super) fn resolve(request: &mut Request) -> Result<(), CtlError> {
    let Some(mut context) = chosen(request).map_err(CtlError::Usage)? else {
        return match request.remote.tls == TlsFiles::default() {
            true => Ok(()),
            false => Err(CtlError::Usage("expected --url or --context together with files for TLS".into())),
        };
    };
    let command = request.command;
    // The broker refuses these too, but some of them would first change files on this machine.
    if matches!(table::reach(command.name), None | Some(Reach::Local)) {
        return Err(CtlError::Usage(table::only_local(command.name)));
    }
    context.tls = request.remote.tls.clone().or(context.tls);
    let api = context.api().map_err(CtlError::Usage)?;
    // A document of definitions names its own virtual hosts.
    if command.vhost && api.uri.given.vhost && !matches!(command.answer, Answer::Imported | Answer::Document)
    {
        request.args.entry("vhost").or_insert(api.uri.vhost.as_str().into());
    }
    request.api = Some(Arc::new(api));
    Ok(())
}

fn chosen(request: &Request) -> Result<Option<Context>, String> {
    let names_local = request.node.is_some()
        || [&request.data_dir, &request.config, &request.control_socket].iter().any(|flag| flag.is_some());
    match (&request.remote.context, &request.remote.url) {
        (None, None) if names_local || request.manner == Manner::RabbitMq => Ok(None),
        (None, None) if LOCAL_VARIABLES.iter().any(|name| std::env::var_os(name).is_some()) => Ok(None),
        (None, None) => Context::of_environment(),
        _ if names_local => {
            Err("expected --context or --url without --data-dir, --config, --control-socket and --node"
                .to_owned())
        }
        (Some(name), None) => Context::load(name).map(Some),
        (None, Some(url)) => Ok(Some(Context { url: url.clone(), ..Context::default() })),
        (Some(_), Some(_)) => Err("expected --context or --url, got both".to_owned()),
    }
}

/// Sends the line of a request and its payload, and returns the answer.
pub(super) fn exchange(api: &Api, line: &str, payload: &[u8], patience: Duration) -> Result<Value, CtlError> {
    let answer = api.send_within(patience, "POST", "ctl", [line.as_bytes(), payload].concat());
    let (status, body) = answer.map_err(|error| CtlError::State(format!("{error:#}")))?;
    let cure = match status {
        200 => return client::read_answer(&body),
        401 => format!(
            "; check the password of {:?}, and that the user has a tag such as management",
            api.uri.user
        ),
        404 | 405 => "; expected the HTTP API of Posthouse 0.5 or later".to_owned(),
        _ => String::new(),
    };
    Err(CtlError::State(format!("{}{cure}", api.refusal(status, &body))))
}
