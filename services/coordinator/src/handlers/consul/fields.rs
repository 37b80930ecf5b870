//! Reads JSON request bodies as Consul does: names match in any case and with or without
//! underscores, and `null` counts as absent.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Request;
use chassis::extract::{Body, decode_json};
use chassis::problem::Problem;
use serde_json::{Map, Value};

use super::error::bad_request;
use crate::consul::duration;

/// The limit of a request body, and of a value.
pub(super) const MAX_BODY_BYTES: usize = 512 << 10;

/// Reads a JSON body. An empty one is `null`.
pub(super) async fn read_json(request: Request) -> Result<Value, Problem> {
    let Body(body) = Body::at_most(request, MAX_BODY_BYTES as u64).await?;
    parse_json(&body)
}

pub(super) fn parse_json(body: &[u8]) -> Result<Value, Problem> {
    if body.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    decode_json(body).map_err(|problem| decode_failed(&problem.details().detail))
}

pub(super) fn decode_failed(reason: &str) -> Problem {
    bad_request(format!("Request decode failed: {reason}"))
}

/// The fields of a JSON object. An absent field has its zero value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fields<'a>(Option<&'a Map<String, Value>>);

impl<'a> Fields<'a> {
    pub(super) fn of(value: &'a Value) -> Result<Self, Problem> {
        match value {
            Value::Null | Value::Object(_) => Ok(Self(value.as_object())),
            _ => Err(decode_failed("expected a JSON object")),
        }
    }

    pub(super) fn get(self, name: &str) -> Option<&'a Value> {
        let mut fields = self.0?.iter();
        let (_, value) = fields.find(|(given, value)| is_named(given, name) && !value.is_null())?;
        Some(value)
    }

    /// Returns the fields that are in none of the `known` lists and do not have their zero value.
    pub(super) fn unknown(self, known: &[&[&str]]) -> Vec<&'a str> {
        self.unknown_entries(known).into_iter().map(|(given, _)| given).collect()
    }

    /// Like [`Self::unknown`], with the value of each field.
    pub(super) fn unknown_entries(self, known: &[&[&str]]) -> Vec<(&'a str, &'a Value)> {
        let is_known = |given| known.iter().copied().flatten().any(|name| is_named(given, name));
        let fields = self.0.into_iter().flatten();
        let unknown = fields.filter(|(given, value)| !is_zero(value) && !is_known(given));
        unknown.map(|(given, value)| (given.as_str(), value)).collect()
    }

    /// Returns true if the field has a value other than its zero value.
    pub(super) fn is_set(self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !is_zero(value))
    }

    /// Returns true if all fields have their zero values.
    pub(super) fn is_empty(self) -> bool {
        self.0.is_none_or(|fields| fields.values().all(is_zero))
    }

    /// Converts a field, or fails with its name and the `expected` type.
    fn convert<T>(
        self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let invalid = || decode_failed(&format!("{name} must be {expected}"));
        self.get(name).map(|value| convert(value).ok_or_else(invalid)).transpose()
    }

    pub(super) fn text(self, name: &str) -> Result<String, Problem> {
        Ok(self.convert(name, "a string", Value::as_str)?.unwrap_or_default().to_owned())
    }

    /// Returns the first of these fields that is not empty.
    pub(super) fn first_text(self, names: &[&str]) -> Result<String, Problem> {
        names
            .iter()
            .find(|name| self.is_set(name))
            .map_or(Ok(String::new()), |name| self.text(name))
    }

    pub(super) fn boolean(self, name: &str) -> Result<bool, Problem> {
        Ok(self.convert(name, "true or false", Value::as_bool)?.unwrap_or_default())
    }

    pub(super) fn number(self, name: &str) -> Result<u64, Problem> {
        Ok(self.convert(name, "an unsigned 64-bit integer", Value::as_u64)?.unwrap_or_default())
    }

    /// Reads a port, a weight or a threshold.
    pub(super) fn small_number(self, name: &str) -> Result<u16, Problem> {
        let convert = |value: &Value| u16::try_from(value.as_u64()?).ok();
        Ok(self.convert(name, "an integer from 0 to 65535", convert)?.unwrap_or_default())
    }

    /// Reads a Go duration, or a number of nanoseconds.
    pub(super) fn duration(self, name: &str) -> Result<Duration, Problem> {
        let convert = |value: &Value| match value.as_str() {
            Some("") => Some(Duration::ZERO),
            Some(text) => duration::parse(text),
            None => value.as_u64().map(Duration::from_nanos),
        };
        Ok(self.convert(name, "a duration such as \"10s\"", convert)?.unwrap_or_default())
    }

    pub(super) fn texts(self, name: &str) -> Result<Option<Vec<String>>, Problem> {
        self.convert(name, "an array of strings", texts)
    }

    pub(super) fn text_map(self, name: &str) -> Result<BTreeMap<String, String>, Problem> {
        self.map(name, "an object of strings", |value| value.as_str().map(str::to_owned))
    }

    /// Reads HTTP headers, whose values are lists or single strings.
    pub(super) fn headers(self, name: &str) -> Result<BTreeMap<String, Vec<String>>, Problem> {
        let convert = |value: &Value| {
            value.as_str().map(|text| vec![text.to_owned()]).or_else(|| texts(value))
        };
        self.map(name, "an object of arrays of strings", convert)
    }

    pub(super) fn object_map(self, name: &str) -> Result<BTreeMap<String, Self>, Problem> {
        self.map(name, "an object of objects", |value| Self::of(value).ok())
    }

    fn map<T>(
        self,
        name: &str,
        expected: &str,
        convert: impl Fn(&'a Value) -> Option<T>,
    ) -> Result<BTreeMap<String, T>, Problem> {
        let entries = |value: &'a Value| {
            let present = value.as_object()?.iter().filter(|(_, value)| !value.is_null());
            present.map(|(key, value)| Some((key.clone(), convert(value)?))).collect()
        };
        Ok(self.convert(name, expected, entries)?.unwrap_or_default())
    }

    pub(super) fn object(self, name: &str) -> Result<Option<Self>, Problem> {
        self.convert(name, "an object", |value| Self::of(value).ok())
    }

    pub(super) fn objects(self, name: &str) -> Result<Vec<Self>, Problem> {
        let convert = |value: &'a Value| {
            value.as_array()?.iter().map(|element| Self::of(element).ok()).collect()
        };
        Ok(self.convert(name, "an array of objects", convert)?.unwrap_or_default())
    }
}

fn is_named(given: &str, name: &str) -> bool {
    let given = given.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
    given.eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

fn texts(value: &Value) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}
