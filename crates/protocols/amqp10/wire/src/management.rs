//! The requests and responses of `/management`: RabbitMQ's HTTP over AMQP. The method is a request's `subject`, the
//! path its `to`, and the status is the `subject` of the response.

use std::fmt::Display;

use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_model::field::FieldTable;

use crate::address;
use crate::composites::Field;
use crate::fault::Fault;
use crate::tables;
use crate::types::{DecodeError, Descriptor, Pairs, Reader, Value, Writer};

/// The most bytes of a request.
pub const MAX_REQUEST_BYTES: usize = 128 << 10;

/// What a client asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// `GET /queues/NAME`
    GetQueue(String),
    /// `PUT /queues/NAME`. The broker chooses a name that is empty.
    PutQueue(Declaration),
    /// `DELETE /queues/NAME/messages`
    PurgeQueue(String),
    /// `DELETE /queues/NAME`
    DeleteQueue(String),
    /// `PUT /exchanges/NAME`, with its type.
    PutExchange(Declaration, String),
    /// `DELETE /exchanges/NAME`
    DeleteExchange(String),
    /// `POST /bindings`
    Bind(Binding),
    /// `DELETE /bindings/LOCATION`
    Unbind(Binding),
    /// `GET /bindings?QUERY`: those with these ends and this key.
    GetBindings(Binding),
    /// `PUT /auth/tokens`
    PutToken(Vec<u8>),
}

/// A queue or an exchange.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "they are the keys of the request")]
pub struct Declaration {
    pub name: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: bool,
    pub internal: bool,
    pub arguments: FieldTable,
}

/// A binding.
#[derive(Clone, Debug, PartialEq)]
pub struct Binding {
    /// The exchange.
    pub source: String,
    /// The queue or exchange.
    pub destination: String,
    /// Which of them it is.
    pub is_to_queue: bool,
    /// The binding key.
    pub key: String,
    /// The arguments.
    pub arguments: FieldTable,
}

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// As in HTTP.
    pub status: u16,
    /// The body of the response.
    pub reason: String,
}

impl Refusal {
    /// With any status.
    pub fn new(status: u16, reason: impl Display) -> Self {
        Self { status, reason: reason.to_string() }
    }
}

impl From<DecodeError> for Refusal {
    fn from(error: DecodeError) -> Self {
        Self::new(400, error)
    }
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Self::new(400, fault.description)
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        let status = match (&error, error.kind()) {
            (BrokerError::NotFound(_), _) => 404,
            (BrokerError::Locked(_), _) => 400,
            (BrokerError::InvalidArgument { .. }, _) | (_, ErrorKind::Conflict) => 409,
            (_, ErrorKind::Refused | ErrorKind::Limit) => 403,
            (_, ErrorKind::NotFound | ErrorKind::Closed) => 503,
            (_, ErrorKind::Invalid) => 400,
        };
        Self::new(status, error)
    }
}

/// The parts of a request's message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Envelope<'a> {
    /// The `message-id`, which the response repeats.
    pub id: Value<'a>,
    /// The `subject`.
    pub method: &'a str,
    /// The `to`.
    pub path: &'a str,
    /// The value that is the body.
    pub body: Value<'a>,
}

impl<'a> Envelope<'a> {
    /// Reads sections in any order: RabbitMQ's Python client sends the body first.
    ///
    /// # Errors
    /// A section is malformed.
    pub fn parse(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut envelope = Self { id: Value::Null, method: "", path: "", body: Value::Null };
        let mut reader = Reader::new(payload);
        while !reader.is_empty() {
            let section = reader.described("a message section")?;
            section.value()?.check()?;
            if section.descriptor.is(0x73, "amqp:properties:list") {
                let mut fields = section.fields("the properties")?;
                let [id, _, to, subject] =
                    [fields.field()?, fields.field()?, fields.field()?, fields.field()?];
                let [path, method] = [to, subject].map(|text| text.as_text().unwrap_or_default());
                envelope = Self { id, method, path, ..envelope };
            } else if section.descriptor.is(0x77, "amqp:amqp-value:*") {
                envelope.body = section.value()?;
            }
        }
        Ok(envelope)
    }
}

impl Request {
    /// Reads a request.
    ///
    /// # Errors
    /// The path or the method is unknown, or the body does not suit them.
    pub fn parse(method: &str, path: &str, body: Value<'_>) -> Result<Self, Refusal> {
        let (resource, query) = path.split_once('?').unwrap_or((path, ""));
        let segments: Vec<&str> = resource.splitn(5, '/').collect();
        let fields = || Pairs::read(body, "the body");
        Ok(match (method, segments.as_slice()) {
            ("GET", ["", "queues", name]) => Self::GetQueue(name_in(name)?),
            ("PUT", ["", "queues", ""]) => Self::PutQueue(Declaration::read(String::new(), fields()?)?),
            ("PUT", ["", "queues", name]) => Self::PutQueue(Declaration::read(name_in(name)?, fields()?)?),
            ("DELETE", ["", "queues", name]) => Self::DeleteQueue(name_in(name)?),
            ("DELETE", ["", "queues", name, "messages"]) => Self::PurgeQueue(name_in(name)?),
            ("PUT", ["", "exchanges", name]) => {
                let kind = text(fields()?, "type")?.unwrap_or("direct");
                Self::PutExchange(Declaration::read(name_in(name)?, fields()?)?, kind.to_owned())
            }
            ("DELETE", ["", "exchanges", name]) => Self::DeleteExchange(name_in(name)?),
            ("POST", ["", "bindings"]) => Self::Bind(Binding::read(fields()?)?),
            ("GET", ["", "bindings"]) => Self::GetBindings(Binding::locate(&query.replace('+', " "), '&')?),
            ("DELETE", ["", "bindings", location]) => Self::Unbind(Binding::locate(location, ';')?),
            ("PUT", ["", "auth", "tokens"]) => match (body, body.as_text()) {
                (Value::Binary(token), _) => Self::PutToken(token.to_vec()),
                (_, Some(token)) => Self::PutToken(token.into()),
                _ => return Err(body.unexpected("a token", "binary").into()),
            },
            _ => return Err(Refusal::new(400, format_args!("there is no request {method:.10} {path:.200}"))),
        })
    }
}

fn decoded(text: &str) -> Result<String, Refusal> {
    let malformed = || Refusal::new(400, format_args!("expected percent-encoded UTF-8, got '{text:.100}'"));
    address::decode(text).map(String::from).ok_or_else(malformed)
}

fn name_in(segment: &str) -> Result<String, Refusal> {
    let name = decoded(segment)?;
    address::check_name(&name)?;
    Ok(name)
}

fn text<'a>(fields: Pairs<'a>, key: &'static str) -> Result<Option<&'a str>, DecodeError> {
    let value = fields.get(key)?.filter(|value| *value != Value::Null);
    value.map(|value| value.as_text().ok_or_else(|| value.unexpected(key, "string"))).transpose()
}

fn arguments(fields: Pairs<'_>) -> Result<FieldTable, DecodeError> {
    tables::read(Pairs::read(fields.get("arguments")?.unwrap_or(Value::Null), "arguments")?)
}

impl Declaration {
    fn read(name: String, fields: Pairs<'_>) -> Result<Self, DecodeError> {
        let flag = |key| Option::<bool>::read(fields.get(key)?.unwrap_or(Value::Null), key);
        Ok(Self {
            name,
            durable: flag("durable")?.unwrap_or(true),
            auto_delete: flag("auto_delete")?.unwrap_or(false),
            exclusive: flag("exclusive")?.unwrap_or(false),
            internal: flag("internal")?.unwrap_or(false),
            arguments: arguments(fields)?,
        })
    }
}

impl Binding {
    fn read(fields: Pairs<'_>) -> Result<Self, Refusal> {
        let field = |key| text(fields, key).map(|text| text.map(str::to_owned));
        let destinations = (field("destination_queue")?, field("destination_exchange")?);
        Self::new(field("source")?, destinations, field("binding_key")?, arguments(fields)?)
    }

    /// Reads a query or a location.
    fn locate(parameters: &str, separator: char) -> Result<Self, Refusal> {
        let parameter = |name: &str| {
            let mut all = parameters.split(separator).filter_map(|parameter| parameter.split_once('='));
            all.find(|(other, _)| *other == name).map(|(_, value)| decoded(value)).transpose()
        };
        let arguments = match parameter("args")?.filter(|digits| !digits.is_empty()) {
            Some(digits) => {
                table_of(&digits).ok_or_else(|| Refusal::new(400, "expected a listed location"))?
            }
            None => FieldTable::default(),
        };
        Self::new(parameter("src")?, (parameter("dstq")?, parameter("dste")?), parameter("key")?, arguments)
    }

    fn new(
        source: Option<String>,
        destinations: (Option<String>, Option<String>),
        key: Option<String>,
        arguments: FieldTable,
    ) -> Result<Self, Refusal> {
        let (is_to_queue, key) = (destinations.0.is_some(), key.unwrap_or_default());
        let (Some(source), (Some(destination), None) | (None, Some(destination))) = (source, destinations)
        else {
            return Err(Refusal::new(400, "expected a binding with a source and one destination"));
        };
        [&source, &destination, &key].into_iter().try_for_each(|name| address::check_key(name))?;
        Ok(Self { source, destination, is_to_queue, key, arguments })
    }

    /// The path by which it is deleted. Clients take it as it is, so it holds the arguments themselves and no hash.
    pub fn location(&self) -> String {
        let [source, destination, key] =
            [&self.source, &self.destination, &self.key].map(|it| address::encode(it));
        let mut table = Vec::new();
        if !self.arguments.is_empty() {
            self.arguments.encode(&mut table);
        }
        let digits = table.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let digits: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
        let kind = if self.is_to_queue { "dstq" } else { "dste" };
        format!("/bindings/src={source};{kind}={destination};key={key};args={digits}")
    }

    /// Writes it as an element of a response.
    pub fn write(&self, writer: &mut Writer<'_>) {
        writer.map(|map| {
            let kind = if self.is_to_queue { "destination_queue" } else { "destination_exchange" };
            map.string("source").string(&self.source).string(kind).string(&self.destination);
            map.string("binding_key").string(&self.key).string("location").string(&self.location());
            tables::write(map.string("arguments"), &self.arguments);
        });
    }
}

fn table_of(digits: &str) -> Option<FieldTable> {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    FieldTable::decode(&bytes).ok().map(|(table, _)| table)
}

/// Returns the payload of a response. `request_id` is the encoding of the request's `message-id`, and `body` writes
/// one value.
pub fn response(request_id: &[u8], status: u16, body: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut writer = Writer::new(&mut payload);
    writer.composite(0x73, |properties| {
        properties.null().null().null().string(&status.to_string()).null().encoded(1, request_id);
    });
    writer.descriptor(Descriptor::Code(0x74)).map(|map| _ = map.string("http:response").string("1.1"));
    body(writer.descriptor(Descriptor::Code(0x77)));
    payload
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldValue;
    use proptest::prelude::*;

    use super::*;
    use crate::composites::OwnedMap;

    #[test]
    fn a_declaration_has_defaults_and_typed_arguments() {
        let body =
            OwnedMap::new(|map| _ = map.string("arguments").map(|it| _ = it.string("x-max-length").long(5)));
        let Ok(Request::PutQueue(queue)) = Request::parse("PUT", "/queues/a%20b", Value::Map(body.pairs()))
        else {
            panic!()
        };
        assert_eq!((queue.name.as_str(), queue.durable, queue.exclusive), ("a b", true, false));
        assert_eq!(queue.arguments.get("x-max-length"), Some(&FieldValue::I64(5)));
    }

    #[test]
    fn the_body_may_precede_the_properties() {
        let mut payload = Vec::new();
        let mut writer = Writer::new(&mut payload);
        writer.descriptor(Descriptor::Code(0x77)).uint(1);
        writer.composite(0x73, |properties| _ = properties.ulong(7).null().string("/p").string("GET"));
        let expected = Envelope { id: Value::Ulong(7), method: "GET", path: "/p", body: Value::Uint(1) };
        assert_eq!(Envelope::parse(&payload), Ok(expected));
    }

    #[test]
    fn wrong_requests_get_400() {
        for (method, path, body) in [
            ("GET", "/other", Value::Null),
            ("PATCH", "/queues/q", Value::Null),
            ("PUT", "/queues/q", Value::String("no map")),
            ("POST", "/bindings", Value::Null),
            ("DELETE", "/bindings/src=x;dstq=q;dste=e", Value::Null),
            ("DELETE", "/bindings/src=x;dstq=q;args=0\u{e4}", Value::Null),
        ] {
            assert_eq!(Request::parse(method, path, body).unwrap_err().status, 400, "{path}");
        }
    }

    proptest! {
        #[test]
        fn a_location_names_its_binding(source in ".{1,9}", key in ".{0,9}", is_to_queue: bool, number: Option<i64>) {
            let arguments = FieldTable(number.map(|it| ("n".to_owned(), FieldValue::I64(it))).into_iter().collect());
            let binding = Binding { destination: source.clone(), source, is_to_queue, key, arguments };
            prop_assert_eq!(Request::parse("DELETE", &binding.location(), Value::Null), Ok(Request::Unbind(binding)));
        }
    }
}
