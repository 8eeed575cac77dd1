//! The requests behind `kafka-configs.sh --entity-type users`: credentials for SCRAM, and quotas.

use std::collections::BTreeMap;

use posthouse_auth::scram_keys::{ScramKey, ScramMechanism};
use posthouse_auth::users::User;
use posthouse_kafka::{ErrorCode, Reader};
use posthouse_model::name::Name;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::access::{clear_scram_key, set_scram_key};
use posthouse_vhosts::connection::reply::Reply;

use super::{MAX_CHANGES, authorize, carry_out, check_count};
use crate::admin::{Failure, Outcome, write_outcome};
use crate::context::{Answer, Context};

enum Alteration {
    Delete(ScramMechanism),
    Set(ScramKey),
}

pub(crate) fn describe_credentials(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let named = request.nullable_structs(Reader::string)?.unwrap_or_default();
    let permit = authorize(context, Operation::ManageUsers)?;
    let authorities = context.client.broker.authorities();
    let keys_of =
        |user: &User| Some(user.password.as_ref()?.scram_keys().to_vec()).filter(|keys| !keys.is_empty());
    let users = match permit {
        Err(_) => BTreeMap::new(),
        Ok(()) if named.is_empty() => by_user(
            authorities.users().iter().filter_map(|user| Some((user.name.as_str(), Ok(keys_of(user)?)))),
        ),
        Ok(()) => by_user(
            named
                .into_iter()
                .map(|name| (name, authorities.user(name).as_ref().and_then(keys_of).ok_or_else(missing))),
        ),
    };
    let mut writer = context.writer();
    write_outcome(writer.throttle_time(0), &permit, 0).structs(users, |writer, (name, keys)| {
        write_outcome(writer.string(&name), &keys, 0);
        let mut keys = keys.unwrap_or_default();
        keys.sort_unstable_by_key(|key| key.mechanism() as i8);
        writer.structs(keys, |writer, key| _ = writer.i8(key.mechanism() as i8).i32(key.rounds() as i32));
    });
    Ok(Reply::ready(writer))
}

pub(crate) fn alter_credentials(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let deletions = request.structs(|it| Ok((it.string()?, it.i8()?)))?;
    let additions =
        request.structs(|it| Ok((it.string()?, it.i8()?, it.i32()?, it.bytes()?, it.bytes()?)))?;
    let count = deletions.len() + additions.len();
    let permit =
        authorize(context, Operation::ManageUsers)?.and(check_count(count, MAX_CHANGES, "credentials"));
    let is_on = context.client.broker.authorities().settings().scram;
    let check = |user, code| permit.clone().and_then(|()| check_credential(user, code));
    let deletions =
        deletions.into_iter().map(|(user, code)| (user, check(user, code).map(Alteration::Delete)));
    let additions = additions.into_iter().map(|(user, code, rounds, salt, salted)| {
        let key = check(user, code).and_then(|mechanism| match is_on {
            true => ScramKey::of_salted(mechanism, salted, salt, rounds).map_err(unacceptable),
            false => {
                Err(Failure::new(ErrorCode::UnsupportedSaslMechanism, "SCRAM is off: enable auth.scram"))
            }
        });
        (user, key.map(Alteration::Set))
    });
    let (mut refused, mut valid) = (Vec::new(), Vec::new());
    for (user, alteration) in by_user(deletions.chain(additions)) {
        match alteration {
            Ok(alteration) => valid.push((user, alteration)),
            Err(failure) => refused.push((user, Err(failure))),
        }
    }
    let users: Vec<_> = valid.iter().map(|(user, _)| user.clone()).collect();
    let altered = carry_out(context, users.clone(), |broker, vhost| {
        let alter = |(user, alteration): (String, _)| match alteration {
            Alteration::Set(key) => Ok(set_scram_key(broker, vhost, &user, key)?),
            Alteration::Delete(mechanism) => {
                clear_scram_key(broker, &user, mechanism)?.then_some(()).ok_or_else(missing)
            }
        };
        valid.into_iter().map(alter).collect()
    });
    context.answer_with(altered, move |writer, outcomes| {
        let all: Vec<_> = users.into_iter().zip(outcomes).chain(refused).collect();
        writer
            .throttle_time(0)
            .structs(all, |writer, (user, outcome)| _ = write_outcome(writer.string(&user), &outcome, 0));
    })
}

/// No filter finds anything, because the broker has none of Kafka's quotas. Tools ask before they show credentials.
pub(crate) fn describe_quotas(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let _filter =
        (request.structs(|it| Ok((it.string()?, it.i8()?, it.nullable_string()?)))?, request.bool()?);
    let (permit, mut writer) = (authorize(context, Operation::DescribeClusterConfigs)?, context.writer());
    write_outcome(writer.throttle_time(0), &permit, 0).length(permit.is_ok().then_some(0));
    Ok(Reply::ready(writer))
}

/// Gives each user one outcome. A user who is named again is refused.
fn by_user<'a, T>(outcomes: impl Iterator<Item = (&'a str, Outcome<T>)>) -> BTreeMap<String, Outcome<T>> {
    let mut users = BTreeMap::new();
    for (user, outcome) in outcomes {
        let refuse = |first: &mut Outcome<T>| {
            if first.as_ref().err().is_none_or(|failure| failure.code == ErrorCode::ResourceNotFound) {
                *first =
                    Err(Failure::new(ErrorCode::DuplicateResource, "expected each user once in a request"));
            }
        };
        users.entry(user.to_owned()).and_modify(refuse).or_insert(outcome);
    }
    users
}

fn check_credential(user: &str, code: i8) -> Outcome<ScramMechanism> {
    if user.is_empty() || Name::new(user).is_err() {
        return Err(unacceptable(format!("expected a user name of 1 to 255 bytes, got {}", user.len())));
    }
    ScramMechanism::ALL.into_iter().find(|mechanism| *mechanism as i8 == code).ok_or_else(|| {
        Failure::new(
            ErrorCode::UnsupportedSaslMechanism,
            format!("expected the mechanism 1 or 2, got {code}"),
        )
    })
}

fn unacceptable(text: String) -> Failure {
    Failure::new(ErrorCode::UnacceptableCredential, text)
}

fn missing() -> Failure {
    Failure::new(ErrorCode::ResourceNotFound, "the user has no such credential")
}
