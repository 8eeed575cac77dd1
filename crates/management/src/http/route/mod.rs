//! Routes: a method, a path, their handler, and their documentation.

use hyper::Method;
use posthouse_vhosts::definitions::{MAX_BYTES, document_bytes_max};

use crate::cluster::reach::Reach;
use crate::http::access::Needs;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Reply};
use crate::{listing, series};

pub(crate) mod field;

use field::Field;

/// The action on the object of a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    /// `GET` reads the object without side effects.
    Get,
    /// `PUT` creates or replaces the object.
    Put,
    /// `POST` modifies the object.
    Post,
    /// `POST` uses the object as a client would, without changing definitions.
    Use,
    /// Like `Use`, with a body of lines that the handler receives piece by piece.
    Import,
    /// `DELETE` deletes the object.
    Delete,
}

impl Verb {
    /// Returns whether an HTTP method matches this verb.
    pub(crate) fn is(self, method: &Method) -> bool {
        *method == self.method() || (self == Self::Get && method == Method::HEAD)
    }

    /// Returns the method.
    pub(crate) fn method(self) -> Method {
        match self {
            Self::Get => Method::GET,
            Self::Put => Method::PUT,
            Self::Post | Self::Use | Self::Import => Method::POST,
            Self::Delete => Method::DELETE,
        }
    }
}

/// The body of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Body {
    /// Fields of the JSON object.
    pub(crate) fields: &'static [Field],
    /// Whether other fields are refused, and a query beside the body.
    pub(crate) is_exact: bool,
    /// Whether content types other than JSON are accepted.
    pub(crate) is_free: bool,
    /// Whether RabbitMQ lacks the route, so that no program expects RabbitMQ's terse reasons.
    pub(crate) is_own: bool,
    /// Returns its limit in bytes, if that is not the usual one.
    limit: Option<fn() -> usize>,
}

impl Body {
    /// Returns its limit in bytes.
    pub(crate) fn bytes_max(self) -> usize {
        self.limit.map_or(USUAL_BYTES_MAX, |limit| limit())
    }
}

/// Limit of a body that has no messages or definitions, in bytes.
const USUAL_BYTES_MAX: usize = 10 << 20;

/// The content of a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content {
    /// No body, at most the location of the new object.
    Nothing,
    /// JSON.
    Document,
    /// An object, of which callers may want some columns.
    Object,
    /// A list, or a page of it.
    List,
    /// Text of that media type.
    Text(&'static str),
}

/// [Streams of events](crate::http::response::live).
pub(crate) const EVENTS: Content = Content::Text("text/event-stream");

/// Any text.
pub(crate) const PLAIN: Content = Content::Text("text/plain");

/// Lines of JSON.
pub(crate) const LINES: Content = Content::Text("application/x-ndjson");

/// Bytes without a published form.
pub(crate) const BYTES: Content = Content::Text("application/octet-stream");

/// An API endpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) verb: Verb,
    /// The path below `/api/`. Parts that begin with a colon are variable.
    pub(crate) path: &'static str,
    pub(crate) needs: Needs,
    pub(crate) answer: fn(&Call<'_>) -> Answer,
    /// Its description, in one line.
    pub(crate) about: &'static str,
    pub(crate) body: Body,
    pub(crate) gives: Content,
    /// `None` if the handler alone answers for the whole cluster, or is about the node that was reached.
    pub(crate) reach: Option<Reach>,
    /// Whether the handler refuses `dry_run` in the query itself, and names the right way.
    pub(crate) explains_dry_run: bool,
    /// Whether the handler waits for its turn among the changes of definitions.
    pub(crate) takes_turn: bool,
    query: &'static [Field],
    /// Whether historical samples are available, for charts.
    has_series: bool,
}

impl Route {
    pub(crate) const fn new(
        verb: Verb,
        path: &'static str,
        needs: Needs,
        answer: fn(&Call<'_>) -> Answer,
    ) -> Self {
        let gives = match verb {
            Verb::Get | Verb::Use | Verb::Import => Content::Document,
            Verb::Put | Verb::Post | Verb::Delete => Content::Nothing,
        };
        let body = Body { fields: &[], is_exact: false, is_free: false, is_own: false, limit: None };
        Self {
            verb,
            path,
            needs,
            answer,
            about: "",
            query: &[],
            has_series: false,
            body,
            gives,
            reach: None,
            explains_dry_run: false,
            takes_turn: matches!(verb, Verb::Put | Verb::Post | Verb::Delete),
        }
    }

    /// Leaves the refusal of `dry_run` in the query to the handler.
    pub(crate) const fn explaining_dry_run(mut self) -> Self {
        self.explains_dry_run = true;
        self
    }

    /// Marks a handler that changes no definitions, and whose long work must not hold up the changes of others.
    pub(crate) const fn without_turn(mut self) -> Self {
        self.takes_turn = false;
        self
    }

    /// Sets the one-line description.
    pub(crate) const fn about(mut self, about: &'static str) -> Self {
        self.about = about;
        self
    }

    /// Lets other nodes of a cluster run the handler.
    pub(crate) const fn reach(mut self, reach: Reach) -> Self {
        if posthouse_node::cluster::IS_BUILT {
            self.reach = Some(reach);
        }
        self
    }

    /// Takes these parameters of a query.
    pub(crate) const fn query(mut self, fields: &'static [Field]) -> Self {
        self.query = fields;
        self
    }

    /// Takes the parameters of [`series`] too.
    pub(crate) const fn with_series(mut self) -> Self {
        self.has_series = true;
        self
    }

    /// Takes a JSON object with these fields. Others are ignored, as by RabbitMQ.
    pub(crate) const fn body(mut self, fields: &'static [Field]) -> Self {
        self.body.fields = fields;
        self
    }

    /// Takes a JSON object with these fields and no others, and no query beside it: a misspelt `dry_run` must not purge
    /// a queue.
    pub(crate) const fn exact_body(mut self, fields: &'static [Field]) -> Self {
        self.body.is_exact = true;
        self.body(fields).own()
    }

    /// Marks a route that RabbitMQ lacks: an invalid body is explained in words.
    pub(crate) const fn own(mut self) -> Self {
        self.body.is_own = true;
        self
    }

    /// Takes a JSON object with these fields, or a body of another type.
    pub(crate) const fn free_body(mut self, fields: &'static [Field]) -> Self {
        self.body.is_free = true;
        self.body(fields)
    }

    /// Takes a body with messages, which may be larger than others.
    pub(crate) const fn large(mut self) -> Self {
        self.body.limit = Some(|| MAX_BYTES);
        self
    }

    /// Takes a document of definitions, whose limit follows the machine's memory.
    pub(crate) const fn definitions(mut self) -> Self {
        assert!(matches!(self.needs, Needs::Administrator), "only administrators may send so much");
        self.body.limit = Some(document_bytes_max);
        self
    }

    /// Overrides the verb's default response content.
    pub(crate) const fn gives(mut self, content: Content) -> Self {
        self.gives = content;
        self
    }

    /// Returns the query parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &'static Field> {
        let of_content = match self.gives {
            Content::List => listing::LIST,
            Content::Object => listing::OBJECT,
            Content::Nothing | Content::Document | Content::Text(_) => &[],
        };
        let of_series = if self.has_series { series::PARAMETERS } else { &[] };
        self.query.iter().chain(of_content).chain(of_series)
    }

    /// Returns whether a handler's result has the route's declared content.
    pub(crate) fn may_give(&self, answer: &Answer) -> bool {
        match answer {
            Ok(Reply::Json(_)) => {
                matches!(self.gives, Content::Document | Content::Object | Content::List)
            }
            Ok(Reply::WithCookie(..)) => self.gives == Content::Document,
            Ok(Reply::List(_)) => self.gives == Content::List,
            Ok(Reply::Metrics(_) | Reply::Page { .. }) => matches!(self.gives, Content::Text(_)),
            Ok(Reply::Text(_)) => self.gives == PLAIN,
            Ok(Reply::Live(_)) => self.gives == EVENTS,
            Ok(Reply::Bytes(_)) => self.gives == BYTES,
            Ok(Reply::Lines(_)) => self.gives == LINES,
            Ok(Reply::Imported(_)) => self.gives == Content::Document,
            Ok(Reply::Created(_) | Reply::Done) => self.gives == Content::Nothing,
            Ok(Reply::RetryLater | Reply::Continue { .. } | Reply::Awaiting(_)) | Err(_) => true,
        }
    }

    /// Returns whether a path matches this route.
    pub(crate) fn fits(&self, path: &[String]) -> bool {
        let mut parts = self.path.split('/').filter(|part| !part.is_empty());
        let mut given = path.iter();
        loop {
            match (parts.next(), given.next()) {
                (None, None) => return true,
                (Some(part), Some(given)) if part.starts_with(':') || part == given => {}
                _ => return false,
            }
        }
    }

    /// Returns the values of the variable parts in a matching path below `/`.
    pub(crate) fn values_in<'a>(&self, path: &'a [String]) -> Vec<&'a str> {
        let parts = self.path.split('/').zip(&path[1..]);
        parts.filter(|(part, _)| part.starts_with(':')).map(|(_, given)| given.as_str()).collect()
    }

    /// Ranks routes that match the same path: the route with earlier fixed parts wins.
    pub(crate) fn variable_parts(&self) -> impl Iterator<Item = bool> {
        self.path.split('/').map(|part| part.starts_with(':'))
    }
}
