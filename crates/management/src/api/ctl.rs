//! `ctl`: commands from `posthouse ctl` on another machine. The crate that runs a command also checks and records it.

use posthouse_admin::remote_commands::RemoteUser;

use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Verb::Use;
use crate::http::route::{PLAIN, Route};

pub(crate) const ROUTES: &[Route] = &[Route::new(Use, "ctl", Management, run)
    .about("Runs a command for posthouse ctl with the user's permissions; not meant for other programs")
    .free_body(&[])
    .large()
    .gives(PLAIN)];

fn run(call: &Call<'_>) -> Answer {
    call.refuse_other_site()?;
    let facts = &call.shared.facts;
    let (identity, address) = call.caller.cloned().zip(call.request.address).ok_or_else(Refusal::no_login)?;
    let user = RemoteUser {
        identity,
        address,
        locks_operator_policies: facts.site.restrictions.locks_operator_policies,
        locks_replicas: facts.site.restrictions.locks_replicas,
    };
    Ok(Reply::Text(facts.commands.run(&user, call.payload)))
}
