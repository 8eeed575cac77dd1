//! Runs the requests that `ctl` on another machine sends through the HTTP API.
//!
//! A command never allows more than the API's routes allow the same user. The [table] says which tag a command needs,
//! `permissions.rs` checks the command's objects, and the command itself acts as the user's client.

mod permissions;
pub mod table;

use posthouse_admin::remote_commands::{RemoteCommands, RemoteUser};
use posthouse_node::broker::demoted::DEMOTED;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::caller::Caller;
use crate::commands::{self, Command, DRY_RUN, Failure, Held, Outcome};
use crate::{MAX_REQUEST_BYTES, Shared, audit, not_a_line};
use table::Reach;

/// A request whose form is valid.
pub(crate) struct Request<'a> {
    line: &'a [u8],
    payload: &'a [u8],
    command: Command,
    /// The name of the command; for a dry run, of the command that is tried.
    name: String,
    /// The arguments of that command.
    args: Value,
}

impl<'a> Request<'a> {
    pub(crate) fn parse(body: &'a [u8]) -> Result<Self, Failure> {
        let end = body.iter().take(MAX_REQUEST_BYTES as usize).position(|&byte| byte == b'\n');
        let (line, payload) = body.split_at(end.ok_or_else(|| not_a_line(body.len()))? + 1);
        let command = commands::parse(line)?;
        let (announced, got) = (command.payload_bytes().unwrap_or(0), payload.len());
        if announced != got {
            return Err(Failure::usage(format!("expected {announced} bytes after the line, got {got}")));
        }
        let request: Value = serde_json::from_slice(line.trim_ascii_end()).unwrap_or_default();
        // The other node would run the command as its operator.
        if !request["node"].is_null() {
            return Err(Failure::usage(
                "--node works only on a node's machine; give that node's URL instead",
            ));
        }
        let meant = if request["command"] == DRY_RUN { &request["args"] } else { &request };
        let name = meant["command"].as_str().unwrap_or_default().to_owned();
        Ok(Self { line, payload, command, name, args: meant.get("args").cloned().unwrap_or(json!({})) })
    }

    fn vhost(&self) -> &str {
        self.args["vhost"].as_str().unwrap_or("/")
    }

    fn admit(
        &self,
        Shared { broker, .. }: &Shared,
        user: &RemoteUser,
        caller: &Caller,
    ) -> Result<(), Failure> {
        let (name, vhost) = (&self.name, self.vhost());
        let Some(Reach::Remote { tag, changes, is_in_vhost }) = table::reach(name) else {
            return Err(Failure::denied(table::only_local(name)));
        };
        // The route admits only users who have the tag `management` or a higher one.
        if tag != "management" && !caller.counts_as(tag) {
            return Err(Failure::denied(format!("{name} needs a user with the tag {tag}")));
        }
        if is_in_vhost && !caller.sees(broker, vhost) {
            // The text is the same whether or not the virtual host exists.
            return Err(Failure::denied(format!("the user has no access to a virtual host '{vhost}'")));
        }
        if changes && broker.is_demoted() {
            return Err(Failure::state(DEMOTED));
        }
        permissions::check_arguments(self, user)?;
        permissions::check_objects(broker, self, caller)
    }
}

impl RemoteCommands for Shared {
    fn run(&self, user: &RemoteUser, request: &[u8]) -> String {
        commands::encode(&Request::parse(request).and_then(|request| run(self, user, request)))
    }
}

fn run(shared: &Shared, user: &RemoteUser, request: Request<'_>) -> Result<Outcome, Failure> {
    let (broker, caller) = (&shared.broker, Caller::User(user.identity.clone()));
    let operator = &audit::Operator::remote(user);
    let audited = audit::Request { operator, line: request.line, relayed_to: None };
    let action = match broker.audit() {
        Some(log) => Handle::current().block_on(audited.begin(log.clone(), request.payload.to_vec()))?.0,
        None => None,
    };
    let outcome = request.admit(shared, user, &caller).and_then(|()| {
        let mut outcome = commands::run(shared, &caller, request.command, request.payload, &Held::default())?;
        if let Outcome::Done(Value::Array(rows)) | Outcome::Partial { value: Value::Array(rows), .. } =
            &mut outcome
        {
            permissions::conceal(broker, &request.name, &caller, rows)?;
        }
        Ok(outcome)
    });
    audited.end(broker, action, &outcome);
    outcome
}
