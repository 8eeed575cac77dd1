//! Finds the `user-id` in bytes that are no valid message.
//!
//! Consumers get a publisher's bytes unchanged. Their decoders may take sections in any order and number, ignore the
//! size of a list, and look only at the third byte of a descriptor.

use super::sections::{DATA, FOOTER, HEADER, PROPERTIES, code_of};
use crate::types::format::*;
use crate::types::{DecodeError, Reader};

/// Stands for a `user-id` that cannot be determined. No user has this name.
const UNCLEAR: &[u8] = b"";

/// Returns the `user-id` that a lenient decoder might find. It is empty, and so no user's name, if there are several or
/// it has more than 255 bytes.
pub fn claimed_user(payload: &[u8]) -> Option<&[u8]> {
    let mut claimed = user_by_counts(payload);
    let (mut reader, mut start) = (Reader::new(payload), 0);
    while start < payload.len() && begins_like_message(payload) {
        let section = reader.described("a message section");
        let end = payload.len() - if section.is_ok() { reader.rest().len() } else { 0 };
        if !section.is_ok_and(|section| code_of(section.descriptor) == Ok(DATA)) {
            let users = (start..end).map(|at| user_in_list(payload.split_at(at), |id| id.skip().is_ok()));
            claimed = users.fold(claimed, join);
        }
        start = end;
    }
    claimed.map(|user| if user.len() > u8::MAX.into() { UNCLEAR } else { user })
}

/// Returns the `user-id` for a decoder that ignores sizes, which may find a section inside another.
pub(super) fn user_by_counts(payload: &[u8]) -> Option<&[u8]> {
    let (mut rest, mut claimed) = (payload, None);
    while let [first, format, _, value @ ..] = rest {
        let mut reader = Reader::new(&rest[1..]);
        if !matches!((*first, *format), (DESCRIBED, ULONG | SYMBOL8 | SYMBOL32)) || reader.skip().is_err() {
            reader = Reader::new(value);
        }
        let parts = payload.split_at(payload.len() - reader.rest().len());
        claimed = join(claimed, user_in_list(parts, |id| id.skip_by_counts().is_ok()));
        match reader.skip_by_counts() {
            Ok(()) => rest = reader.rest(),
            Err(DecodeError::TooDeep) => return Some(UNCLEAR),
            Err(_) => break,
        }
    }
    claimed
}

fn join<'a>(one: Option<&'a [u8]>, other: Option<&'a [u8]>) -> Option<&'a [u8]> {
    if one.zip(other).is_some_and(|(one, other)| one != other) { Some(UNCLEAR) } else { one.or(other) }
}

fn begins_like_message(payload: &[u8]) -> bool {
    match *payload {
        [DESCRIBED, SMALL_ULONG | ULONG | SYMBOL8 | SYMBOL32, ..] => true,
        [_, _, code, NULL | LIST0 | LIST8 | LIST32 | MAP8 | MAP32, ..]
        | [_, _, code, BINARY8 | BINARY32 | STRING8 | STRING32, ..] => {
            (HEADER..=FOOTER).contains(&code.into())
        }
        _ => false,
    }
}

/// Returns the second field of a list, if what is before it may be the descriptor of the properties.
fn user_in_list<'a>(
    (before, list): (&[u8], &'a [u8]),
    skip_id: impl FnOnce(&mut Reader<'a>) -> bool,
) -> Option<&'a [u8]> {
    let fields = match list {
        [LIST8, _, 2..=u8::MAX, fields @ ..] => fields,
        [LIST32, _, _, _, _, a, b, c, d, fields @ ..] if u32::from_be_bytes([*a, *b, *c, *d]) >= 2 => fields,
        _ => return None,
    };
    let code = PROPERTIES as u8;
    let descriptors: [&[u8]; 3] =
        [&[DESCRIBED, SMALL_ULONG, code], &PROPERTIES.to_be_bytes(), b"amqp:properties:list"];
    let is_exact = descriptors.iter().any(|descriptor| before.ends_with(descriptor));
    let mut fields = Reader::new(fields);
    if !(is_exact || before.last() == Some(&code)) || !skip_id(&mut fields) {
        return None;
    }
    let ([BINARY8 | STRING8 | SYMBOL8, _, user @ ..]
    | [BINARY32 | STRING32 | SYMBOL32, _, _, _, _, user @ ..]) = fields.skip().ok()?
    else {
        return None;
    };
    // One byte of a descriptor occurs in any binary data, so what follows it must look like a name.
    let is_name = || {
        user.len() <= u8::MAX.into() && str::from_utf8(user).is_ok_and(|it| !it.contains(char::is_control))
    };
    (!user.is_empty() && (is_exact || is_name())).then_some(user)
}
