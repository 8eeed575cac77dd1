//! Properties of messages as operators write them.

use posthouse_model::message::props::{Properties, Property};
use posthouse_vhosts::definitions::arguments;
use serde_json::{Map, Value};

/// Limit of a name, routing key or text of a property in bytes.
const SHORT_MAX: usize = 255;

/// Parses properties, named as in listings, with numbers as numbers or texts, and headers as an object.
///
/// # Errors
/// There is no such property, or a value is invalid.
pub fn read_properties(fields: Map<String, Value>) -> Result<Properties, String> {
    let mut properties = Properties::default();
    for (name, value) in fields {
        let known = Property::ALL.into_iter().find(|property| property.name() == name);
        let Some(property) = known else {
            let names = Property::ALL.map(Property::name).join(", ");
            return Err(format!("there is no property {name:?}, expected some of {names}"));
        };
        let text = match property {
            Property::Headers => {
                let Value::Object(headers) = value else {
                    return Err(format!("headers: expected an object, got {value}"));
                };
                properties.headers = Some(arguments::to_table(headers)?);
                continue;
            }
            Property::DeliveryMode => {
                properties.delivery_mode = Some(number(&name, &value, 2)? as u8);
                continue;
            }
            Property::Priority => {
                properties.priority = Some(number(&name, &value, 255)? as u8);
                continue;
            }
            Property::Timestamp => {
                properties.timestamp = Some(number(&name, &value, u64::MAX)?);
                continue;
            }
            Property::ContentType => &mut properties.content_type,
            Property::ContentEncoding => &mut properties.content_encoding,
            Property::CorrelationId => &mut properties.correlation_id,
            Property::ReplyTo => &mut properties.reply_to,
            Property::Expiration => &mut properties.expiration,
            Property::MessageId => &mut properties.message_id,
            Property::Type => &mut properties.message_type,
            Property::UserId => &mut properties.user_id,
            Property::AppId => &mut properties.app_id,
            Property::ClusterId => &mut properties.cluster_id,
        };
        let Value::String(given) = value else { return Err(format!("{name}: expected a text, got {value}")) };
        check_short(&name, &given)?;
        *text = Some(given);
    }
    Ok(properties)
}

fn number(name: &str, value: &Value, max: u64) -> Result<u64, String> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    let bad = || format!("{name}: expected a number from 0 to {max}, got {value}");
    number.filter(|&number| number <= max).ok_or_else(bad)
}

/// Refuses a text that is longer than AMQP allows.
pub fn check_short(name: &str, text: &str) -> Result<(), String> {
    match text.len() {
        0..=SHORT_MAX => Ok(()),
        got => Err(format!("{name}: expected at most {SHORT_MAX} bytes, got {got}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn properties(value: Value) -> Result<Properties, String> {
        let Value::Object(fields) = value else { panic!("expected an object, got {value}") };
        read_properties(fields)
    }

    #[test]
    fn properties_have_the_names_and_types_of_listings() {
        let read =
            properties(json!({"type": "t", "priority": 5, "timestamp": "7", "headers": {"n": 1}})).unwrap();
        assert_eq!(
            (read.message_type.as_deref(), read.priority, read.timestamp),
            (Some("t"), Some(5), Some(7))
        );
        assert_eq!(read.headers.unwrap().0.len(), 1);
        for (value, expected) in [
            (json!({"priority": 256}), "priority: expected a number from 0 to 255, got 256"),
            (json!({"app_id": 1}), "app_id: expected a text, got 1"),
            (json!({"headers": []}), "headers: expected an object, got []"),
        ] {
            assert_eq!(properties(value).unwrap_err(), expected);
        }
        assert!(
            properties(json!({"colour": "red"})).unwrap_err().starts_with("there is no property \"colour\"")
        );
    }
}
