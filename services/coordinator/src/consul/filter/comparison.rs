//! One comparison of a filter: a selector and a test of the selected value.

use regex_lite::{Regex, RegexBuilder};
use serde_json::Value;

use super::Shape;

/// The memory of one compiled regular expression.
const MAX_PATTERN_BYTES: usize = 16 << 10;

/// An operator with its operand as it was written.
#[derive(Debug)]
pub(super) enum Operator {
    Equals(String),
    Contains(String),
    Matches(String),
    IsEmpty,
}

#[derive(Debug)]
pub(super) struct Comparison {
    path: Vec<Step>,
    test: Test,
    /// Applies to each element of a list, so `Checks.Status != "x"` means that some status differs.
    is_negated: bool,
}

#[derive(Debug)]
enum Step {
    /// A field that a response omits has its zero value.
    Field(String),
    /// A missing key fails every test but `is empty`.
    Key(String),
    /// The test holds if it does for any element of the list.
    AnyElement,
}

#[derive(Debug)]
enum Test {
    Text(String),
    Number(i64),
    Bool(bool),
    /// A substring of text, an element of a list, or a key of a map.
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl Comparison {
    pub(super) fn new(
        root: Shape,
        selector: Vec<String>,
        operator: Operator,
        is_negated: bool,
    ) -> Result<Self, String> {
        let name = selector.join(".");
        let (path, shape) =
            resolve(root, selector).ok_or_else(|| format!("Selector {name:?} is not valid"))?;
        let invalid_value = |value: &str, kind| format!("{value:?} is not {kind}, as {name} needs");
        let test = match (operator, shape) {
            (Operator::Equals(value), Shape::Text) => Test::Text(value),
            (Operator::Equals(value), Shape::Number) => {
                Test::Number(value.parse().map_err(|_| invalid_value(&value, "an integer"))?)
            }
            (Operator::Equals(value), Shape::Bool) => {
                Test::Bool(value.parse().map_err(|_| invalid_value(&value, "true or false"))?)
            }
            (Operator::Contains(value), Shape::Text | Shape::List(Shape::Text) | Shape::Map(_)) => {
                Test::Contains(value)
            }
            (Operator::Matches(pattern), Shape::Text) => {
                let regex = RegexBuilder::new(&pattern).size_limit(MAX_PATTERN_BYTES).build();
                Test::Matches(
                    regex.map_err(|error| {
                        format!("invalid regular expression {pattern:?}: {error}")
                    })?,
                )
            }
            (Operator::IsEmpty, Shape::Text | Shape::List(_) | Shape::Map(_)) => Test::IsEmpty,
            _ => return Err(format!("Invalid match operator for selector {name:?}")),
        };
        Ok(Self { path, test, is_negated })
    }

    pub(super) fn holds(&self, element: &Value) -> bool {
        self.holds_at(&self.path, element)
    }

    fn holds_at(&self, path: &[Step], value: &Value) -> bool {
        match path {
            [] => self.test.holds_for(value) != self.is_negated,
            [Step::Field(name), rest @ ..] => self.holds_at(rest, &value[name]),
            [Step::Key(key), rest @ ..] => match value.get(key) {
                Some(value) => self.holds_at(rest, value),
                None => matches!(self.test, Test::IsEmpty) != self.is_negated,
            },
            [Step::AnyElement, rest @ ..] => {
                value.as_array().into_iter().flatten().any(|element| self.holds_at(rest, element))
            }
        }
    }
}

/// Returns the steps to the selected value, and its shape.
fn resolve(mut shape: Shape, selector: Vec<String>) -> Option<(Vec<Step>, Shape)> {
    let mut path = Vec::new();
    for name in selector {
        if let Shape::List(element) = shape {
            path.push(Step::AnyElement);
            shape = *element;
        }
        shape = match shape {
            Shape::Struct(fields) => {
                let (_, field_shape) = fields.iter().find(|(field, _)| *field == name)?;
                path.push(Step::Field(name));
                *field_shape
            }
            Shape::Map(value_shape) => {
                path.push(Step::Key(name));
                *value_shape
            }
            _ => return None,
        };
    }
    Some((path, shape))
}

impl Test {
    fn holds_for(&self, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (self, value) {
            (Self::Text(expected), _) => text == expected,
            (Self::Number(expected), _) => value.as_i64().unwrap_or_default() == *expected,
            (Self::Bool(expected), _) => value.as_bool().unwrap_or_default() == *expected,
            (Self::Contains(element), Value::Array(list)) => {
                list.iter().any(|listed| listed == element.as_str())
            }
            (Self::Contains(key), Value::Object(map)) => map.contains_key(key),
            (Self::Contains(part), _) => value.is_string() && text.contains(part.as_str()),
            (Self::Matches(regex), _) => regex.is_match(text),
            (Self::IsEmpty, Value::Array(list)) => list.is_empty(),
            (Self::IsEmpty, Value::Object(map)) => map.is_empty(),
            (Self::IsEmpty, _) => text.is_empty(),
        }
    }
}
