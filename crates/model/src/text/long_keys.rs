//! Routing and binding keys above AMQP's 255 bytes, which MQTT's topics can be.
//!
//! Such a key is stored in a short form: its beginning, a mark, and a digest of all of it. The whole key goes with it,
//! as the header or binding argument [`WHOLE`], so everything that keeps headers keeps it too. It counts only if it has
//! that short form. Two keys never share one, so the short form can stand for the key in any cache.

use std::borrow::Cow;

use sha2::{Digest, Sha256};

use crate::field::raw_table::RawValue;
use crate::field::{FieldTable, FieldValue};
use crate::message::props::HeaderView;
use crate::name::Name;

/// The header or binding argument with the whole key.
pub const WHOLE: &str = "x-long-key";

/// Words of a binding key at most: matching takes stack for each. No key of 255 bytes has more.
pub const WORDS_MAX: usize = 256;

const MARK: &str = "~sha256~";
const DIGEST_DIGITS: usize = 32;
const BEGINNING_BYTES: usize = Name::MAX_BYTES - MARK.len() - DIGEST_DIGITS;

/// Returns a key as it is stored.
pub fn shorten(key: &str) -> Cow<'_, str> {
    if key.len() <= Name::MAX_BYTES {
        return key.into();
    }
    let beginning = &key[..key.floor_char_boundary(BEGINNING_BYTES)];
    let digest = Sha256::digest(key).iter().take(16).fold(0, |all, &byte| all << 8 | u128::from(byte));
    let padding = "~".repeat(BEGINNING_BYTES - beginning.len());
    format!("{beginning}{padding}{MARK}{digest:032x}").into()
}

/// Returns the entry that must go with the short form of a key; none for a key that is stored whole.
pub fn entry(key: &str) -> Option<(String, FieldValue)> {
    (key.len() > Name::MAX_BYTES).then(|| (WHOLE.to_owned(), FieldValue::string(key)))
}

/// Whether a stored key may stand for a longer one.
#[inline]
pub fn is_shortened(key: &[u8]) -> bool {
    key.len() == Name::MAX_BYTES && key[BEGINNING_BYTES..].starts_with(MARK.as_bytes())
}

/// Returns the whole routing key of a message.
#[inline]
pub fn of_message<'a>(key: &'a str, header: Option<HeaderView<'a>>) -> &'a str {
    expand(key, || match header?.headers()?.get(WHOLE.as_bytes())? {
        RawValue::LongStr(whole) => Some(whole),
        _ => None,
    })
}

/// Returns the whole key of a binding.
pub fn of_binding<'a>(key: &'a str, arguments: &'a FieldTable) -> &'a str {
    expand(key, || match arguments.get(WHOLE)? {
        FieldValue::LongStr(whole) => Some(whole),
        _ => None,
    })
}

#[inline]
fn expand<'a>(key: &'a str, given: impl FnOnce() -> Option<&'a [u8]>) -> &'a str {
    if !is_shortened(key.as_bytes()) {
        return key;
    }
    let whole = given().filter(|whole| whole.len() <= usize::from(u16::MAX));
    whole.and_then(|whole| str::from_utf8(whole).ok()).filter(|whole| shorten(whole) == key).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_its_own_whole_key_expands_a_short_form(key in "[a.é語]{0,400}", more in "[a.]{1,3}") {
            let (short, other) = (shorten(&key), format!("{key}{more}"));
            prop_assert!(short.len() <= Name::MAX_BYTES);
            prop_assert_eq!(is_shortened(short.as_bytes()), key.len() > Name::MAX_BYTES);
            prop_assert_ne!(&short, &shorten(&other));
            let [own, wrong] = [&key, &other].map(|key| FieldTable(Vec::from_iter(entry(key))));
            prop_assert_eq!(of_binding(&short, &own), &key);
            prop_assert_eq!(of_binding(&short, &wrong), &short);
        }
    }
}
