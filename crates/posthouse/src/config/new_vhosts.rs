//! `[new_vhosts]`: each setting is a JSON list of rules, in the forms that the HTTP API uses.

use posthouse_model::limits::VhostLimits;
use posthouse_model::policy::{Policy, PolicyKind};
use posthouse_node::broker::new_vhosts::{VhostDefault, VhostRule};
use serde_json::{Map, Value};

use super::units::Given;
use super::values::{pattern, quoted};

type Fields = Map<String, Value>;

/// What each new virtual host gets.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct NewVhosts {
    pub(super) limits: Rules,
    pub(super) operator_policies: Rules,
    pub(super) users: Rules,
}

impl NewVhosts {
    /// Returns all rules. Users come last, so that they never find a virtual host without its limits.
    pub(crate) fn rules(&self) -> Vec<VhostRule> {
        [&self.limits, &self.operator_policies, &self.users].map(|rules| &rules.parsed[..]).concat()
    }
}

/// The value of one setting.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Rules {
    given: Vec<Fields>,
    parsed: Vec<VhostRule>,
}

impl Rules {
    /// Reads the list, or returns what was expected. `read` gets the fields of a rule without `vhost_pattern`.
    pub(super) fn read(
        given: &Given,
        read: fn(Fields) -> Result<VhostDefault, String>,
    ) -> Result<Self, String> {
        const EXPECTED: &str = "a text with a JSON list of objects";
        let given: Vec<Fields> = serde_json::from_str(given.text(EXPECTED)?).map_err(|_| EXPECTED)?;
        let parse = |mut fields: Fields| {
            Ok(VhostRule {
                pattern: pattern(&take(&mut fields, "vhost_pattern", ".*")?)?,
                default: read(fields)?,
            })
        };
        Ok(Self { parsed: given.iter().cloned().map(parse).collect::<Result<_, String>>()?, given })
    }

    pub(super) fn show(&self) -> String {
        quoted(&Value::from(self.given.clone()).to_string())
    }
}

pub(super) fn limits(fields: Fields) -> Result<VhostDefault, String> {
    let limits = VhostLimits::from_value(&fields.into());
    limits.map(VhostDefault::Limits).map_err(|problem| format!("valid limits ({problem})"))
}

pub(super) fn operator_policy(mut fields: Fields) -> Result<VhostDefault, String> {
    let name = take(&mut fields, "name", "")?;
    let queues = pattern(&take(&mut fields, "pattern", ".*")?)?;
    fields.insert("pattern".to_owned(), queues.into());
    let policy = Policy::from_value(&name, &fields.into(), PolicyKind::Operator)
        .and_then(|policy| policy.check_supported().map(|()| Box::new(policy)));
    policy.map(VhostDefault::OperatorPolicy).map_err(|problem| format!("a valid policy ({problem})"))
}

pub(super) fn user(mut fields: Fields) -> Result<VhostDefault, String> {
    let [name, password, tags] = ["name", "password", "tags"].map(|key| take(&mut fields, key, ""));
    let [configure, write, read] =
        ["configure", "write", "read"].map(|key| pattern(&take(&mut fields, key, ".*")?));
    let name = name?;
    if name.is_empty() || !fields.is_empty() {
        return Err(
            "users with a name, and only password, tags, configure, write and read besides".to_owned()
        );
    }
    let tags = tags?.replace(',', " ").split_whitespace().map(str::to_owned).collect();
    Ok(VhostDefault::User { name, password: password?, tags, permissions: [configure?, write?, read?] })
}

fn take(fields: &mut Fields, key: &str, default: &str) -> Result<String, String> {
    match fields.remove(key) {
        Some(Value::String(text)) => Ok(text),
        Some(_) => Err(format!("a text as {key}")),
        None => Ok(default.to_owned()),
    }
}
