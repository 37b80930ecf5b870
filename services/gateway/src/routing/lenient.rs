//! Forward-compatible deserialization: ignores the unknown fields of documents that a newer version
//! wrote.
//!
//! The types themselves deny unknown fields, so that the API reports a user's typo.

use chassis::extract::decode_json;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use serde_json::{Error, Value};

/// The structs that stay strict: a route that lost one of its conditions would match too many requests,
/// or admit too many.
const STRICT: [&str; 6] =
    ["RouteMatch", "AuthSpec", "TokenAuthSpec", "JwtAuthSpec", "ForwardAuthSpec", "UpstreamTls"];

/// Parses the text of a stored document.
pub(super) fn parse(text: &[u8]) -> Result<Value, String> {
    decode_json(text).map_err(|problem| problem.details().detail.clone())
}

/// Decodes a stored document, ignoring unknown fields. The error names the invalid field.
pub(super) fn from_value<T: for<'a> Deserialize<'a>>(json: Value) -> Result<T, String> {
    serde_path_to_error::deserialize(Lenient(json)).map_err(|error| error.to_string())
}

struct Lenient(Value);

impl<'de> Deserializer<'de> for Lenient {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        known_fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Value::Object(fields) = &mut self.0
            && !STRICT.contains(&name)
        {
            fields.retain(|field, _| known_fields.contains(&field.as_str()));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(Self)))
            }
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name, Self(value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Lenient {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use api::gateway::MethodSpec;

    use super::*;
    use crate::route_spec::RouteSpec;

    fn read<T: for<'a> Deserialize<'a>>(text: &[u8]) -> Result<T, String> {
        from_value(parse(text)?)
    }

    const FULL: &str = r#"{"match":{"host":"a","methods":["GET"],"headers":{"x-new":"*"}},"service":"s",
        "protocol":"http2","strip_prefix":true,"rewrite":{"request_headers":{"set":{"x-a":"1"}}},
        "policy":{"retries":1,"rate_limit":{"requests":5,"by":{"header":"x-user"}},
        "split":[{"service":"t","weight":5}],"balance":"consistent_hash"}}"#;

    #[test]
    fn known_fields_deserialize_unchanged() {
        let route: RouteSpec = read(FULL.as_bytes()).unwrap();
        assert_eq!(route, serde_json::from_str(FULL).unwrap());
        let method = r#"{"service":"s","path":"/p","data_schema":{"type":["object"],"x":{"y":1}}}"#;
        let read: MethodSpec = read(method.as_bytes()).unwrap();
        assert_eq!(read, serde_json::from_str(method).unwrap());
    }

    #[test]
    fn unknown_fields_are_ignored_except_in_match() {
        let newer = FULL
            .replace(r#""service":"s""#, r#""service":"s","new":{"a":[1]}"#)
            .replace(r#""requests":5"#, r#""requests":5,"new":null"#)
            .replace(r#""weight":5"#, r#""weight":5,"new":1.5"#);
        assert!(serde_json::from_str::<RouteSpec>(&newer).is_err());
        let route: RouteSpec = read(newer.as_bytes()).unwrap();
        assert_eq!(route, serde_json::from_str(FULL).unwrap());
        let conditions = FULL.replace(r#""host":"a""#, r#""host":"a","query":"b""#);
        let error = read::<RouteSpec>(conditions.as_bytes()).unwrap_err();
        assert!(error.contains("unknown field `query`"), "{error}");
    }
}
