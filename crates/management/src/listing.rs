//! Filtering by name, sorting, column selection and pagination of lists.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use posthouse_admin::natural;
use posthouse_model::text::pattern::Pattern;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::cluster::reach::Form;
use crate::cluster::sums;
use crate::http::request::call::Request;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::field::Field;

/// Default and maximum page size.
const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// Parameters of a list.
pub(crate) const LIST: &[Field] = &[
    Field::number("page", "Shows this page, from 1, with counts beside it"),
    Field::number("page_size", "Objects of a page: 100 unless given, at most 500"),
    Field::text("name", "With a page, only objects whose name contains this"),
    Field::flag("use_regex", "Takes the name as a regular expression"),
    Field::text("sort", "Sorts by this field, such as message_stats.publish"),
    Field::flag("sort_reverse", "Reverses the order"),
    Field::flag("sort_natural", "Sorts a-2 before a-10, by name unless sort is given"),
    OBJECT[0],
];

/// Parameters of one object.
pub(crate) const OBJECT: &[Field] = &[Field::text("columns", "Shows only these fields, separated by commas")];

/// The objects of a list, by position. Only the objects in the response are converted to JSON.
pub(crate) trait Objects: Send + 'static {
    /// Returns the number of objects.
    fn count(&self) -> usize;

    /// Returns an object's name, if it has one.
    fn name(&self, place: usize) -> Option<&str>;

    /// Returns the sort keys for the field at a dotted path.
    fn keys<'a>(&'a self, path: &'a str) -> Keys<'a>;

    /// Returns the default sort field; `None` if the objects are sorted already.
    fn order(&self) -> Option<&'static str> {
        None
    }

    /// Prepares the objects at these positions, which are taken next, and removes those that have ended.
    fn prepare(&mut self, _places: &mut Vec<usize>) {}

    /// Takes an object's full JSON. Called at most once per object.
    fn take(&mut self, place: usize) -> Value;
}

/// Returns the sort key of the object at a position.
pub(crate) type Keys<'a> = Box<dyn Fn(usize) -> Key<'a> + 'a>;

/// An object of a short list, which needs no optimised access.
pub(crate) trait Row: Send + 'static {
    /// See [`Objects::order`].
    const ORDER: Option<&'static str> = None;

    /// Returns the row's name, if it has one.
    fn name(&self) -> Option<&str>;

    /// Returns the field at a dotted path, for sorting.
    fn field(&self, path: &str) -> Value;

    /// Takes the row's full JSON. Called at most once.
    fn take(&mut self) -> Value;
}

impl Row for Value {
    fn name(&self) -> Option<&str> {
        self["name"].as_str()
    }

    fn field(&self, path: &str) -> Value {
        // RabbitMQ sorts a missing field as 0.
        find(self, path).cloned().unwrap_or_else(|| 0.into())
    }

    fn take(&mut self) -> Value {
        Self::take(self)
    }
}

impl<R: Row> Objects for Vec<R> {
    fn count(&self) -> usize {
        self.len()
    }

    fn name(&self, place: usize) -> Option<&str> {
        self[place].name()
    }

    fn keys<'a>(&'a self, path: &'a str) -> Keys<'a> {
        Box::new(move |place| Key::of(self[place].field(path)))
    }

    fn order(&self) -> Option<&'static str> {
        R::ORDER
    }

    fn take(&mut self, place: usize) -> Value {
        self[place].take()
    }
}

/// Orders values as RabbitMQ does: numbers, booleans and null, objects, lists, strings.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Key<'a> {
    Number(f64),
    /// Null counts as false.
    Flag(bool),
    Object,
    List,
    Text(Cow<'a, str>),
}

impl<'a> Key<'a> {
    pub(crate) fn text(text: &'a str) -> Self {
        Self::Text(text.into())
    }

    /// Returns the key of a field's value.
    pub(crate) fn of(value: Value) -> Self {
        match value {
            Value::Number(number) => Self::Number(number.as_f64().unwrap_or_default()),
            Value::Null => Self::Flag(false),
            Value::Bool(flag) => Self::Flag(flag),
            Value::Object(_) => Self::Object,
            Value::Array(_) => Self::List,
            Value::String(text) => Self::Text(text.into()),
        }
    }

    pub(crate) fn into_owned(self) -> Key<'static> {
        match self {
            Self::Number(number) => Key::Number(number),
            Self::Flag(flag) => Key::Flag(flag),
            Self::Object => Key::Object,
            Self::List => Key::List,
            Self::Text(text) => Key::Text(text.into_owned().into()),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Flag(_) => 1,
            Self::Object => 2,
            Self::List => 3,
            Self::Text(_) => 4,
        }
    }

    fn compare(&self, other: &Self, is_natural: bool) -> Ordering {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => a.total_cmp(b),
            (Self::Text(a), Self::Text(b)) if is_natural => natural::compare(a, b),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Flag(a), Self::Flag(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

/// Responds with one object, reduced to the requested columns.
pub(crate) fn shown(request: &Request, object: Value) -> Answer {
    Ok(Reply::Json(match columns(request) {
        Some(columns) => only(&object, &columns),
        None => object,
    }))
}

fn columns(request: &Request) -> Option<Vec<String>> {
    let columns = request.query("columns").filter(|_| request.form != Form::Whole)?.split(',');
    // The heads of all nodes are filtered and sorted once more.
    let for_merging = (request.form == Form::Head).then(|| request.query("sort").into_iter().chain(["name"]));
    Some(columns.chain(for_merging.into_iter().flatten()).map(str::to_owned).collect())
}

/// Responds with a list, filtered, sorted and paginated as requested.
pub(crate) fn listed<R: Row>(request: &Request, rows: Vec<R>) -> Answer {
    listed_objects(request, rows)
}

/// Works like [`listed`] for a list that may be long.
pub(crate) fn listed_objects(request: &Request, mut objects: impl Objects) -> Answer {
    match request.form {
        Form::Whole => Ok(Reply::List(Box::new((0..objects.count()).map(move |place| objects.take(place))))),
        Form::Final | Form::Head => select(request, Box::new(objects), None),
    }
}

/// Works like [`listed`] for the lists of several nodes, of which each has sent its [head](Form::Head).
pub(crate) fn listed_heads(request: &Request, heads: Vec<Value>) -> Answer {
    let sum = |field: &str| heads.iter().filter_map(|head| head[field].as_u64()).sum::<u64>() as usize;
    let counts =
        page(request)?.map(|_| RowCounts { all: sum("total_count"), filtered: sum("filtered_count") });
    let mut all = Vec::new();
    for mut head in heads {
        let mut rows = sums::rows(head.get_mut("items").map(Value::take).unwrap_or(head));
        if request.is_set("sort_reverse") {
            rows.reverse();
        }
        all.append(&mut rows);
    }
    select(request, Box::new(all), counts)
}

/// The length of a list, before and after the filter on names.
struct RowCounts {
    all: usize,
    filtered: usize,
}

/// Filters, sorts and paginates. There are `counts` if objects behind the page are missing.
fn select(request: &Request, mut objects: Box<dyn Objects>, counts: Option<RowCounts>) -> Answer {
    let page = page(request)?;
    let all = objects.count();
    let mut places: Vec<usize> = (0..all).collect();
    // RabbitMQ filters by name only in paginated requests.
    if let Some(wanted) = Names::of(request).filter(|_| page.is_some()) {
        let wanted = wanted?;
        places.retain(|place| wanted.has(objects.name(*place)));
    }
    let range = match page {
        Some(Page { number, size }) if request.form == Form::Head => 0..number.saturating_mul(size),
        Some(page) => page.range(places.len())?,
        None => 0..places.len(),
    };
    let RowCounts { all, filtered } = counts.unwrap_or(RowCounts { all, filtered: places.len() });
    let (is_reversed, is_natural) = (request.is_set("sort_reverse"), request.is_set("sort_natural"));
    match request
        .query("sort")
        .filter(|key| !key.is_empty())
        .or(objects.order())
        .or(is_natural.then_some("name"))
    {
        Some(path) => {
            let names = |place| objects.name(place).unwrap_or_default();
            sort(&mut places, &objects.keys(path), is_natural.then_some(&names), is_reversed, range.end);
        }
        None if is_reversed => places.reverse(),
        None => {}
    }
    places.truncate(range.end);
    places.drain(..range.start);
    objects.prepare(&mut places);
    let columns = columns(request);
    let rows = places.into_iter().map(move |place| {
        let row = objects.take(place);
        match &columns {
            Some(columns) => only(&row, columns),
            None => row,
        }
    });
    let Some(Page { number, size }) = page else { return Ok(Reply::List(Box::new(rows))) };
    let items: Vec<Value> = rows.collect();
    Ok(Reply::Json(json!({
        "filtered_count": filtered,
        "item_count": items.len(),
        "items": items,
        "page": number,
        "page_count": filtered.div_ceil(size),
        "page_size": size,
        "total_count": all,
    })))
}

/// A filter on names.
enum Names {
    Containing(String),
    Matching(Box<Pattern>),
}

impl Names {
    /// Parses a request's name filter; `None` if it has none.
    fn of(request: &Request) -> Option<Result<Self, Refusal>> {
        let name = request.query("name").filter(|name| !name.is_empty())?;
        if !request.is_set("use_regex") {
            return Some(Ok(Self::Containing(name.to_lowercase())));
        }
        let pattern = Pattern::new(&format!("(?i){name}"));
        Some(pattern.map(|pattern| Self::Matching(Box::new(pattern))).map_err(|problem| {
            Refusal::bad_request(format!("expected name to be a regular expression: {problem}"))
        }))
    }

    fn has(&self, name: Option<&str>) -> bool {
        name.is_some_and(|name| match self {
            Self::Containing(part) => contains(name, part),
            // A match that takes too long counts as no match.
            Self::Matching(pattern) => pattern.matches(name).unwrap_or(false),
        })
    }
}

/// Returns whether a name contains the lower-case `part`, ignoring case. Optimised for many names, nearly all ASCII.
fn contains(name: &str, part: &str) -> bool {
    match name.is_ascii() {
        true => name.as_bytes().windows(part.len()).any(|some| some.eq_ignore_ascii_case(part.as_bytes())),
        false => name.to_lowercase().contains(part),
    }
}

/// The requested page, counted from 1.
#[derive(Clone, Copy)]
struct Page {
    number: usize,
    size: usize,
}

impl Page {
    /// Returns the range of objects on this page.
    fn range(self, objects: usize) -> Result<Range<usize>, Refusal> {
        let start = (self.number - 1).saturating_mul(self.size);
        if start > objects {
            let Self { number, size } = self;
            let reason = format!("Page out of range, page: {number} page size: {size}, len: {objects}");
            return Err(Refusal::because_of("page_out_of_range", reason));
        }
        Ok(start..(start + self.size).min(objects))
    }
}

/// Parses the requested page; `None` for an unpaginated request.
fn page(request: &Request) -> Result<Option<Page>, Refusal> {
    let number = |name: &str, default: usize, most: usize| match request.query(name) {
        None => Ok(default),
        Some(text) => text.parse().ok().filter(|number| (1..=most).contains(number)).ok_or_else(|| {
            let reason =
                format!("Invalid pagination parameters: expected {name} of 1 to {most}, got '{text}'");
            Refusal::because_of("invalid_pagination_parameters", reason)
        }),
    };
    if request.query("page").is_none() {
        return Ok(None);
    }
    let (number, size) = (number("page", 1, usize::MAX)?, number("page_size", PAGE_SIZE, PAGE_SIZE_MAX)?);
    Ok(Some(Page { number, size }))
}

/// Sorts positions by key and keeps the first `count`. Equal keys keep their order, unless there are `names`: the order
/// is then natural, and equal keys go by name.
fn sort<'a>(
    places: &mut Vec<usize>,
    keys: &Keys<'_>,
    names: Option<&dyn Fn(usize) -> &'a str>,
    is_reversed: bool,
    count: usize,
) {
    let mut keyed: Vec<_> = places.iter().map(|&place| (keys(place), place)).collect();
    let order = |a: &(Key<'_>, usize), b: &(Key<'_>, usize)| {
        let by_name = || names.map_or(Ordering::Equal, |name| natural::compare(name(a.1), name(b.1)));
        let order = a.0.compare(&b.0, names.is_some()).then_with(by_name).then(a.1.cmp(&b.1));
        if is_reversed { order.reverse() } else { order }
    };
    if count < keyed.len() {
        // Most of a long list is on other pages.
        keyed.select_nth_unstable_by(count, order);
        keyed.truncate(count);
    }
    keyed.sort_unstable_by(order);
    places.clear();
    places.extend(keyed.into_iter().map(|(_, place)| place));
}

fn find<'a>(row: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(row, |value, name| value.get(name))
}

/// Returns the columns of an object, given as paths.
fn only(row: &Value, columns: &[String]) -> Value {
    let mut shown = Map::new();
    for column in columns {
        put(&mut shown, row, column);
    }
    // RabbitMQ 4 has every queue's type among its arguments. Tools compare these with what they have declared, so here
    // it is added only on request.
    if columns.iter().any(|column| column == "arguments.x-queue-type")
        && let (Some(kind), Some(_)) = (row.get("type"), row.get("exclusive"))
        && let Some(Value::Object(arguments)) = shown.get_mut("arguments")
    {
        arguments.entry("x-queue-type").or_insert_with(|| kind.clone());
    }
    Value::Object(shown)
}

/// Copies what a row has at a path. As in RabbitMQ, arguments are not taken apart.
fn put(shown: &mut Map<String, Value>, row: &Value, path: &str) {
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let Some(value) = row.get(name) else { return };
    match rest.filter(|_| value.is_object() && name != "arguments") {
        None => drop(shown.insert(name.to_owned(), value.clone())),
        Some(rest) => {
            if let Value::Object(inner) = shown.entry(name).or_insert_with(|| Value::Object(Map::new())) {
                put(inner, value, rest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Method;
    use hyper::header::HeaderMap;

    use super::*;

    fn list(query: &str) -> Result<Value, Refusal> {
        let uri = format!("/api/x?{query}").parse().unwrap();
        let request = Request::new(Method::GET, &uri, HeaderMap::new());
        let row = |name: &str, count: u64| json!({"name": name, "stats": {"count": count}, "node": null});
        listed(&request, vec![row("b1", 2), row("a", 30), row("B2", 4)]).map(|reply| match reply {
            Reply::Json(page) => page,
            Reply::List(rows) => rows.collect(),
            _ => panic!("expected a list"),
        })
    }

    fn names(list: &Value) -> Vec<&str> {
        list.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn list_is_sorted_by_a_path() {
        assert_eq!(names(&list("sort=stats.count").unwrap()), ["b1", "B2", "a"]);
        assert_eq!(names(&list("sort=stats.count&sort_reverse=true").unwrap()), ["a", "B2", "b1"]);
    }

    #[test]
    fn name_filter_applies_only_with_pagination() {
        assert_eq!(list("name=b").unwrap().as_array().unwrap().len(), 3);
        let page = list("name=b&page=2&page_size=1").unwrap();
        assert_eq!(names(&page["items"]), ["B2"]);
        assert_eq!(
            (&page["filtered_count"], &page["total_count"], &page["page_count"]),
            (&json!(2), &json!(3), &json!(2))
        );
        assert_eq!(names(&list("name=%5Eb.&use_regex=true&page=1").unwrap()["items"]), ["b1", "B2"]);
    }

    #[test]
    fn names_contain_a_text_in_any_case() {
        for (name, part) in [("Orders.New", "s.n"), ("ÄRGER", "ärg"), ("a", "a")] {
            assert!(contains(name, part), "{name} {part}");
        }
        assert!(!contains("orders", "order.") && !contains("a", "ab") && !contains("abc", "ä"));
    }

    #[test]
    fn columns_are_paths() {
        let rows = list("columns=name,stats.count,nosuch&sort=name").unwrap();
        assert_eq!(rows[1], json!({"name": "a", "stats": {"count": 30}}));
    }

    #[test]
    fn page_out_of_range_is_refused() {
        for query in ["page=2", "page=0", "page=x", "page=1&page_size=501", "page=1&name=(&use_regex=true"] {
            assert!(list(query).is_err(), "{query}");
        }
    }
}
