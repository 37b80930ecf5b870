//! Documents that keep the fields of newer versions.
//!
//! The types of settings reject unknown fields, so that a service reports a misspelled one. A program
//! that reads settings, changes them and writes them back wraps the type in [`WithUnknownFields`].

mod collector;

use std::cell::RefCell;
use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::de::{self, DeserializeOwned};

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::Value;

use self::collector::Collector;

/// A `T` with the fields of its JSON document that `T` does not have, at any depth.
///
/// It dereferences to `T`. Serialization puts each unknown field back into the object that it came
/// from, unless that object has been removed. An element of an array is identified by its index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WithUnknownFields<T> {
    known: T,
    unknown: Vec<UnknownField>,
}

/// A field that this version does not know. It is displayed as its dotted path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownField {
    /// The keys and array indexes that lead to the object that has the field.
    parents: Vec<String>,
    name: String,
    value: Value,
}

impl<T> WithUnknownFields<T> {
    /// Returns the fields that `T` does not have.
    #[must_use]
    pub fn unknown_fields(&self) -> &[UnknownField] {
        &self.unknown
    }

    /// Discards the unknown fields.
    #[must_use]
    pub fn into_known(self) -> T {
        self.known
    }
}

impl<T: DeserializeOwned> WithUnknownFields<T> {
    /// Decodes a JSON document.
    ///
    /// # Errors
    ///
    /// Fails if a known field is missing or invalid. The error names the field.
    #[inline(never)]
    pub fn from_value(json: Value) -> Result<Self, serde_json::Error> {
        let unknown = RefCell::default();
        let known = serde_path_to_error::deserialize(Collector::new(json, &unknown))
            .map_err(<serde_json::Error as de::Error>::custom)?;
        Ok(Self { known, unknown: unknown.into_inner() })
    }
}

impl UnknownField {
    /// Returns the name of the field within its object.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the keys and array indexes that lead from the document to the field's object.
    pub fn parents(&self) -> impl Iterator<Item = &str> {
        self.parents.iter().map(String::as_str)
    }

    /// Adds the field to `document`, if that still has the field's object.
    pub fn restore(&self, document: &mut Value) {
        let object = self.parents().try_fold(document, |parent, step| match parent {
            Value::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
            other => other.get_mut(step),
        });
        if let Some(Value::Object(fields)) = object {
            fields.insert(self.name.clone(), self.value.clone());
        }
    }
}

impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for parent in self.parents() {
            write!(f, "{parent}.")?;
        }
        f.write_str(&self.name)
    }
}

impl<T> From<T> for WithUnknownFields<T> {
    fn from(known: T) -> Self {
        Self { known, unknown: Vec::new() }
    }
}

impl<T> Deref for WithUnknownFields<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.known
    }
}

impl<T> DerefMut for WithUnknownFields<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.known
    }
}

impl<T: Serialize> Serialize for WithUnknownFields<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A `Value` would lose the order of the fields.
        if self.unknown.is_empty() {
            return self.known.serialize(serializer);
        }
        let mut document = serde_json::to_value(&self.known).map_err(ser::Error::custom)?;
        for field in &self.unknown {
            field.restore(&mut document);
        }
        document.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithUnknownFields<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_value(Value::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::gateway::MethodSpec;
    use crate::gateway::latest::{RouteDefinition, RouteSpec};

    #[test]
    fn document_without_unknown_fields_decodes_as_plain_type() {
        let route = json!({
            "match": { "host": "a", "methods": ["GET"], "headers": { "x-new": "*" } },
            "service": "s", "protocol": "http2",
            "rewrite": { "request_headers": { "set": { "x-a": "1" } } },
            "policy": { "rate_limit": { "requests": 5, "by": { "header": "x-user" } } },
        });
        let plain: RouteSpec = serde_json::from_value(route.clone()).unwrap();
        assert_eq!(RouteDefinition::from_value(route).unwrap(), plain.into());

        let method = json!({ "service": "s", "path": "/p", "data_schema": { "x": { "y": [1] } } });
        let plain: MethodSpec = serde_json::from_value(method.clone()).unwrap();
        assert_eq!(WithUnknownFields::<MethodSpec>::from_value(method).unwrap(), plain.into());
    }

    #[test]
    fn unknown_field_is_removed_with_its_object() {
        let route = json!({ "match": {}, "new": 1, "sticky": { "new": 2 } });
        let mut route = RouteDefinition::from_value(route).unwrap();
        let paths: Vec<_> = route.unknown_fields().iter().map(ToString::to_string).collect();
        assert_eq!(paths, ["new", "sticky.new"]);

        route.sticky = None;
        let written = json!(route);
        assert_eq!(written["new"], 1);
        assert_eq!(written.get("sticky"), None);
    }

    #[test]
    fn invalid_known_field_is_named() {
        let route = json!({ "match": {}, "new": 1, "policy": { "retries": "x" } });
        let error = RouteDefinition::from_value(route).unwrap_err();
        assert!(error.to_string().starts_with("policy.retries: invalid type"), "{error}");
    }
}
