//! Adds up the documents of several nodes.

use std::collections::HashMap;

use posthouse_model::support::sort::ColdSort;
use serde_json::Value;

use crate::http::request::call::Call;
use crate::http::response::reply::Answer;
use crate::listing::{listed, shown};

/// How the numbers of two nodes become one.
#[derive(Clone, Copy)]
pub(crate) enum Operator {
    Sum,
    Max,
}

/// Combines all numbers of two documents of the same shape: counts, rates, and samples of the same time.
pub(crate) fn combine(all: &mut Value, more: &Value, operator: Operator) {
    match (all, more) {
        (Value::Object(all), Value::Object(more)) => {
            for (field, more) in more {
                match (all.entry(field).or_insert(Value::Null), more) {
                    (Value::Array(all), Value::Array(more)) if field == "samples" => {
                        *all = combine_samples(all, more, operator);
                    }
                    (all, more) => combine(all, more, operator),
                }
            }
        }
        (all @ Value::Null, more) => all.clone_from(more),
        (all, more) => match (all.as_u64().zip(more.as_u64()), all.as_f64().zip(more.as_f64()), operator) {
            (Some((a, b)), _, Operator::Sum) => *all = a.saturating_add(b).into(),
            (Some((a, b)), _, Operator::Max) => *all = a.max(b).into(),
            (_, Some((a, b)), Operator::Sum) => *all = (a + b).into(),
            (_, Some((a, b)), Operator::Max) => *all = a.max(b).into(),
            _ => {}
        },
    }
}

/// Combines two series, latest first. The result ends at the latest time that both have, and a shorter series counts
/// with its oldest sample before that one. Otherwise charts of rates would have a dip at one end and a spike at the
/// other.
fn combine_samples(a: &[Value], b: &[Value], operator: Operator) -> Vec<Value> {
    let time = |sample: &Value| sample["timestamp"].as_u64();
    let end = [a, b].into_iter().filter_map(|series| time(series.first()?)).min();
    let [from_a, from_b] = [a, b].map(|series| series.partition_point(|sample| time(sample) > end));
    let (longer, shorter) =
        if a.len() - from_a >= b.len() - from_b { (&a[from_a..], b) } else { (&b[from_b..], a) };
    let mut combined = longer.to_vec();
    for sample in &mut combined {
        let at = shorter.partition_point(|other| time(other) > time(sample));
        if let Some(other) = shorter.get(at).or(shorter.last()) {
            combine(&mut sample["sample"], &other["sample"], operator);
        }
    }
    combined
}

/// Adds the numbers in some fields of a document to those of another.
pub(crate) fn add_fields(all: &mut Value, more: &Value, fields: &[&str]) {
    for (field, more) in fields.iter().filter_map(|field| Some((*field, more.get(field)?))) {
        combine(&mut all[field], more, Operator::Sum);
    }
}

/// The rows of a list.
pub(crate) fn rows(list: Value) -> Vec<Value> {
    if let Value::Array(rows) = list { rows } else { Vec::new() }
}

/// The rows of several lists, ordered by some of their text fields.
pub(crate) fn sorted_rows(own: Value, others: Vec<Value>, fields: &[&str]) -> Vec<Value> {
    let mut all: Vec<Value> = [own].into_iter().chain(others).flat_map(rows).collect();
    all.cold_sort_by(|a, b| {
        fields.iter().map(|field| a[field].as_str()).cmp(fields.iter().map(|field| b[field].as_str()))
    });
    all
}

/// Responds with an object that all nodes have, or a list of them, after `add` has added the other nodes' statistics.
pub(crate) fn add_objects(
    call: &Call<'_>,
    mut own: Value,
    others: Vec<Value>,
    add: fn(&mut Value, &Value),
) -> Answer {
    if !own.is_array() {
        others.iter().for_each(|more| add(&mut own, more));
        return shown(call.request, own);
    }
    let key = |row: &Value| ["vhost", "name"].map(|field| row[field].as_str().map(str::to_owned));
    let mut all = rows(own);
    let places: HashMap<_, usize> = all.iter().map(key).zip(0..).collect();
    for more in others.into_iter().flat_map(rows) {
        if let Some(&place) = places.get(&key(&more)) {
            add(&mut all[place], &more);
        }
    }
    listed(call.request, all)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counted(count: u64, rate: f64, samples: &[(u64, u64)]) -> Value {
        let samples: Value =
            samples.iter().map(|(at, sample)| json!({"timestamp": at, "sample": sample})).collect();
        json!({"ack": count, "ack_details": {"rate": rate, "samples": samples}})
    }

    #[test]
    fn series_of_different_ranges_are_summed_without_steps_at_their_ends() {
        let long = counted(4, 0.5, &[(30, 3), (20, 2), (10, 1)]);
        let short = counted(300, 2.0, &[(40, 300), (30, 200), (20, 100)]);
        for (mut all, more) in [(long.clone(), &short), (short.clone(), &long)] {
            combine(&mut all, more, Operator::Sum);
            assert_eq!(all, counted(304, 2.5, &[(30, 203), (20, 102), (10, 101)]));
        }
    }

    #[test]
    fn node_without_samples_leaves_the_series_of_the_others() {
        let mut all = counted(9, 0.0, &[]);
        combine(&mut all, &counted(4, 0.5, &[(10, 1)]), Operator::Max);
        assert_eq!(all, counted(9, 0.5, &[(10, 1)]));
    }
}
