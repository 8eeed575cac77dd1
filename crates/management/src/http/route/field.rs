//! Query parameters and body fields, used to validate requests and to generate the API reference.

use serde_json::{Value, json};

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Type {
    Text,
    Number,
    Flag,
    Object,
    List,
    /// Any JSON.
    Any,
    /// One of these strings.
    OneOf(&'static [&'static str]),
}

/// A parameter of a query, or a field of a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) holds: Type,
    pub(crate) about: &'static str,
    pub(crate) is_required: bool,
    /// An example value, as JSON.
    example: Option<&'static str>,
}

impl Field {
    const fn new(name: &'static str, holds: Type, about: &'static str) -> Self {
        Self { name, holds, about, is_required: false, example: None }
    }

    pub(crate) const fn text(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::Text, about)
    }

    pub(crate) const fn number(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::Number, about)
    }

    pub(crate) const fn flag(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::Flag, about)
    }

    pub(crate) const fn object(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::Object, about)
    }

    pub(crate) const fn list(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::List, about)
    }

    pub(crate) const fn any(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Type::Any, about)
    }

    pub(crate) const fn one_of(
        name: &'static str,
        values: &'static [&'static str],
        about: &'static str,
    ) -> Self {
        Self::new(name, Type::OneOf(values), about)
    }

    /// Marks the field as required.
    pub(crate) const fn required(mut self) -> Self {
        self.is_required = true;
        self
    }

    /// Sets the JSON value that example requests use.
    pub(crate) const fn example(mut self, json: &'static str) -> Self {
        self.example = Some(json);
        self
    }

    /// Returns the value for example requests; `None` if they omit the field.
    pub(crate) fn shown_value(&self) -> Option<Value> {
        let given = self.example.and_then(|json| serde_json::from_str(json).ok());
        let placeholder = || match self.holds {
            Type::Text | Type::Any => self.name.to_uppercase().into(),
            Type::Number => 1.into(),
            Type::Flag => true.into(),
            Type::Object => json!({}),
            Type::List => json!([]),
            Type::OneOf(values) => values[0].into(),
        };
        given.or_else(|| self.is_required.then(placeholder))
    }
}
