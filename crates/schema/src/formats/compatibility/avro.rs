//! Avro's schema resolution. The library's check neither follows names nor knows the aliases of types.

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::discriminant;

use super::{Budget, Verdict};
use crate::formats::avro::{Avro, Named, Type};
use crate::violation::Violation;

pub(super) fn reads(reader: &Avro, writer: &Avro, budget: &mut Budget) -> Verdict {
    // Pairs of types, with the record and the field that have them.
    let (mut rest, mut seen) = (VecDeque::from([(reader.root, writer.root, None)]), HashSet::new());
    while let Some((own, other, place)) = rest.pop_front() {
        if !seen.insert((own, other)) {
            continue;
        }
        let (read, written) = (&reader.types[own], &writer.types[other]);
        budget.spend(size(read) + size(written), 0)?;
        let unreadable = || violation(place, &format!("the reader does not accept {written}"));
        match (read, written) {
            (_, Type::Union(branches)) => rest.extend(branches.iter().map(|branch| (own, *branch, place))),
            (Type::Union(branches), _) => {
                let matching = branches.iter().filter(|branch| matches(&reader.types[**branch], written));
                let best =
                    matching.min_by_key(|branch| reader.types[**branch].to_string() != written.to_string());
                rest.push_back((*best.ok_or_else(unreadable)?, other, place));
            }
            _ if !matches(read, written) => return Err(unreadable()),
            (Type::Array(own), Type::Array(other)) | (Type::Map(own), Type::Map(other)) => {
                rest.push_back((*own, *other, place));
            }
            (Type::Fixed(_, own), Type::Fixed(_, other)) if own != other => {
                return Err(violation(place, &format!("the reader expects {own} bytes, not {other}")));
            }
            (Type::Enum { symbols: own, has_default: false, .. }, Type::Enum { symbols, .. }) => {
                let known: HashSet<_> = own.iter().collect();
                if let Some(symbol) = symbols.iter().find(|symbol| !known.contains(symbol)) {
                    return Err(violation(place, &format!("the reader lacks the symbol {symbol}")));
                }
            }
            (Type::Record(record, own), Type::Record(_, other)) => {
                let other: HashMap<_, _> =
                    other.iter().map(|field| (&field.named.name, field.holds)).collect();
                for field in own {
                    let (Named { name, aliases }, place) = (&field.named, Some((record, &field.named)));
                    match [name].into_iter().chain(aliases).find_map(|name| other.get(name)) {
                        Some(other) => rest.push_back((field.holds, *other, place)),
                        None if field.default.is_some() => {}
                        None => {
                            return Err(violation(
                                place,
                                "the writer lacks this field, and it has no default",
                            ));
                        }
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn violation(place: Option<(&Named, &Named)>, reason: &str) -> Violation {
    let field = place.map(|(record, field)| format!("{}.{}", record.name, field.name));
    Violation::new(&field.unwrap_or_default(), reason)
}

/// Whether a reader would try to read one type as the other.
fn matches(read: &Type, written: &Type) -> bool {
    match (read, written) {
        (Type::Record(own, _), Type::Record(other, _))
        | (Type::Enum { named: own, .. }, Type::Enum { named: other, .. })
        | (Type::Fixed(own, _), Type::Fixed(other, _)) => {
            own.name.rsplit('.').next() == other.name.rsplit('.').next() || own.aliases.contains(&other.name)
        }
        (Type::Long, Type::Int)
        | (Type::Float | Type::Double, Type::Int | Type::Long | Type::Float)
        | (Type::String | Type::Bytes, Type::String | Type::Bytes) => true,
        _ => discriminant(read) == discriminant(written),
    }
}

fn size(of: &Type) -> usize {
    1 + match of {
        Type::Union(branches) => branches.len(),
        Type::Record(_, fields) => fields.iter().map(|field| 1 + field.named.aliases.len()).sum(),
        Type::Enum { symbols, .. } => symbols.len(),
        _ => 0,
    }
}
