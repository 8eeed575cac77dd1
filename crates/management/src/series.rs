//! Historical samples, for charts: `samples` in `_details`, as RabbitMQ gives them for `lengths_age=60&lengths_incr=5`.

use posthouse_vhosts::clock;
use serde_json::{Map, Value, json};

use crate::http::request::call::Request;
use crate::http::response::reply::Refusal;
use crate::http::route::field::Field;

/// Query parameters: for each kind of count, the age and interval of the samples.
pub(crate) const PARAMETERS: &[Field] = &[
    Field::number("lengths_age", "Adds numbers of messages of so many seconds, up to a day"),
    Field::number("lengths_incr", "Seconds between two of them"),
    Field::number("msg_rates_age", "The same for message_stats and churn_rates"),
    Field::number("msg_rates_incr", "Seconds between two of them"),
    Field::number("data_rates_age", "The same for bytes of connections"),
    Field::number("data_rates_incr", "Seconds between two of them"),
    Field::number("node_stats_age", "The same for resources of nodes"),
    Field::number("node_stats_incr", "Seconds between two of them"),
];

/// Maximum number of samples in a series.
const SAMPLES_MAX: u64 = 1_000;

/// The requested range and interval of samples.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    age_ms: u64,
    step_ms: u64,
}

/// The series that a request wants.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) lengths: Option<Series>,
    pub(crate) messages: Option<Series>,
    pub(crate) data: Option<Series>,
    pub(crate) node: Option<Series>,
}

impl Wanted {
    pub(crate) fn of(request: &Request) -> Result<Self, Refusal> {
        Ok(Self {
            lengths: Series::of(request, ["lengths_age", "lengths_incr"])?,
            messages: Series::of(request, ["msg_rates_age", "msg_rates_incr"])?,
            data: Series::of(request, ["data_rates_age", "data_rates_incr"])?,
            node: Series::of(request, ["node_stats_age", "node_stats_incr"])?,
        })
    }
}

impl Series {
    /// Parses a series; `None` unless both parameters are present, as in RabbitMQ.
    fn of(request: &Request, names: [&str; 2]) -> Result<Option<Self>, Refusal> {
        let [Some(age), Some(step)] = names.map(|name| request.query(name)) else { return Ok(None) };
        let (age_s, step_s) = (age.parse::<u32>(), step.parse::<u32>());
        let wanted = age_s.ok().zip(step_s.ok().filter(|step_s| *step_s > 0));
        let wanted = wanted.filter(|(age_s, step_s)| u64::from(age_s / step_s) < SAMPLES_MAX);
        let (age_s, step_s) = wanted.ok_or_else(|| {
            let [age_name, step_name] = names;
            Refusal::bad_request(format!(
                "expected {age_name} and {step_name} to be seconds with less than {SAMPLES_MAX} steps, got {age} and \
                 {step}"
            ))
        })?;
        Ok(Some(Self { age_ms: u64::from(age_s) * 1_000, step_ms: u64::from(step_s) * 1_000 }))
    }

    /// Adds the samples of a count to its details, latest first, and their averages. `count` returns the value at a
    /// time of [`clock::uptime_ms`], as far back as the history goes; `taken_ms` is the time of the latest sample.
    pub(crate) fn put(
        self,
        details: &mut Map<String, Value>,
        taken_ms: u64,
        count: &dyn Fn(u64) -> Option<u64>,
    ) {
        let taken_at_ms = clock::now_ms() - (clock::uptime_ms().saturating_sub(taken_ms));
        self.put_dated(details, taken_at_ms, &|at_ms| count(taken_ms.checked_sub(taken_at_ms - at_ms)?));
    }

    /// Like [`Self::put`], with times since the Unix epoch.
    pub(crate) fn put_dated(
        self,
        details: &mut Map<String, Value>,
        taken_at_ms: u64,
        count: &dyn Fn(u64) -> Option<u64>,
    ) {
        // Align the sample times across responses, so that a chart scrolls as a whole.
        let latest_ms = taken_at_ms - taken_at_ms % self.step_ms;
        let times =
            (0..=self.age_ms / self.step_ms).map_while(|step| latest_ms.checked_sub(step * self.step_ms));
        let samples: Vec<(u64, u64)> = times.map_while(|at_ms| Some((at_ms, count(at_ms)?))).collect();
        let all: f64 = samples.iter().map(|(_, sample)| *sample as f64).sum();
        let (first, last) = (samples.last().copied().unwrap_or_default(), samples.first().copied());
        let (last_ms, last) = last.unwrap_or_default();
        let rate = (last as f64 - first.1 as f64) * 1_000.0 / (last_ms - first.0).max(1) as f64;
        details.insert("avg".to_owned(), (all / samples.len().max(1) as f64).into());
        details.insert("avg_rate".to_owned(), rate.into());
        let samples = samples.into_iter();
        let samples = samples.map(|(at_ms, sample)| json!({"sample": sample, "timestamp": at_ms}));
        details.insert("samples".to_owned(), samples.collect());
    }
}

#[cfg(test)]
mod tests {
    use hyper::Method;
    use hyper::header::HeaderMap;

    use super::*;

    fn wanted(query: &str) -> Result<Option<Series>, Refusal> {
        let uri = format!("/api/x?{query}").parse().unwrap();
        Wanted::of(&Request::new(Method::GET, &uri, HeaderMap::new())).map(|wanted| wanted.lengths)
    }

    #[test]
    fn series_needs_both_parameters_and_a_bound() {
        assert!(wanted("lengths_age=60&lengths_incr=5").unwrap().is_some());
        assert!(wanted("lengths_age=60").unwrap().is_none() && wanted("msg_rates_age=1").unwrap().is_none());
        for wrong in ["60&lengths_incr=0", "x&lengths_incr=5", "86400&lengths_incr=1"] {
            assert!(wanted(&format!("lengths_age={wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn samples_have_the_requested_interval_and_end_with_the_history() {
        let series = Series { age_ms: 60_000, step_ms: 5_000 };
        let mut details = Map::new();
        let taken_ms = 1_000_000;
        // Ten a second, known for 32 seconds.
        series.put(&mut details, taken_ms, &|at_ms| (at_ms >= taken_ms - 32_000).then_some(at_ms / 100));
        let samples = details["samples"].as_array().unwrap();
        assert!((6..=7).contains(&samples.len()), "{samples:?}");
        let number = |sample: &Value, name: &str| sample[name].as_u64().unwrap();
        for pair in samples.windows(2) {
            assert_eq!(number(&pair[0], "timestamp") - number(&pair[1], "timestamp"), 5_000);
            assert_eq!(number(&pair[0], "sample") - number(&pair[1], "sample"), 50);
        }
        assert_eq!(details["avg_rate"], 10.0);
    }
}
