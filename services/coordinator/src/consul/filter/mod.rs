//! The expressions of `?filter=`, such as `Service.Meta.v == "1" and "a" in Service.Tags`.
//!
//! An expression is checked against the [`Shape`] of the elements before any is read, so a mistake
//! is reported even if the list is empty. It is evaluated on the JSON of each element. No Rust crate
//! implements this language.

mod comparison;
mod lexer;
mod parser;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde_json::Value;

use comparison::Comparison;

const MAX_BYTES: usize = 8192;

/// The type of a field that a filter can select.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    Text,
    Number,
    Bool,
    List(&'static Self),
    /// An object with keys that the user chooses.
    Map(&'static Self),
    Struct(&'static [(&'static str, Self)]),
}

#[derive(Debug)]
pub(crate) struct Filter(Expression);

#[derive(Debug)]
enum Expression {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Comparison(Comparison),
}

impl Filter {
    /// The error describes the first mistake.
    pub(crate) fn parse(text: &str, shape: Shape) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("the expression is longer than {MAX_BYTES} bytes"));
        }
        parser::parse(&lexer::tokenize(text)?, shape).map(Self)
    }

    pub(crate) fn matches(&self, element: &impl Serialize) -> bool {
        self.0.holds(&serde_json::to_value(element).expect("serializing a response cannot fail"))
    }
}

impl Expression {
    fn holds(&self, element: &Value) -> bool {
        match self {
            Self::Any(operands) => operands.iter().any(|operand| operand.holds(element)),
            Self::All(operands) => operands.iter().all(|operand| operand.holds(element)),
            Self::Not(operand) => !operand.holds(element),
            Self::Comparison(comparison) => comparison.holds(element),
        }
    }
}
