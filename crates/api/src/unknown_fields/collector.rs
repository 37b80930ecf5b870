//! A deserializer that collects the unknown fields of every struct, so that the struct does not see them.

use std::cell::RefCell;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Value};

use super::UnknownField;

/// Deserializes one value of a document.
pub(super) struct Collector<'a> {
    value: Value,
    /// The keys and array indexes that lead to `value`.
    path: Vec<String>,
    unknown: &'a RefCell<Vec<UnknownField>>,
}

impl<'a> Collector<'a> {
    pub(super) const fn new(document: Value, unknown: &'a RefCell<Vec<UnknownField>>) -> Self {
        Self { value: document, path: Vec::new(), unknown }
    }

    fn child(&self, step: String, value: Value) -> Self {
        let mut path = self.path.clone();
        path.push(step);
        Self { value, path, unknown: self.unknown }
    }
}

impl<'de> Deserializer<'de> for Collector<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _name: &'static str,
        known_fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Value::Object(fields) = &mut self.value {
            for (name, value) in std::mem::take(fields) {
                if known_fields.contains(&name.as_str()) {
                    fields.insert(name, value);
                } else {
                    let parents = self.path.clone();
                    self.unknown.borrow_mut().push(UnknownField { parents, name, value });
                }
            }
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        match self.value.take() {
            Value::Array(items) => {
                let items = items.into_iter().enumerate();
                let items = items.map(|(index, item)| self.child(index.to_string(), item));
                visitor.visit_seq(SeqDeserializer::new(items))
            }
            Value::Object(fields) => {
                let fields = fields.into_iter();
                let fields = fields.map(|(name, value)| (name.clone(), self.child(name, value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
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
        self.value.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Collector<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
