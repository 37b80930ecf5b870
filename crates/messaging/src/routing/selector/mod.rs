//! JMS message selectors, which are the conditions of the bindings of an `x-jms-topic` exchange.
//!
//! RabbitMQ's JMS client parses the SQL, and sends its syntax tree as the text of an Erlang term:
//! `price > 10` becomes `{'>',{'ident',<<"price">>},10}.`
//!
//! **Invariant:** the time to evaluate one operator is linear in the size of its operands.

mod evaluate;
#[cfg(test)]
mod fuzz;
mod like;
mod parse;
#[cfg(test)]
mod tests;

use super::{Arguments, RoutingError, Value};

/// The argument of a binding that holds its selector.
pub(super) const ARGUMENT: &str = "rjms_erlang_selector";
/// Maximum length of a selector, in bytes.
const MAX_SELECTOR_BYTES: usize = 64 * 1024;
/// Maximum nesting of operators. A chain of `AND` or of `OR` is one level.
const MAX_SELECTOR_DEPTH: usize = 128;
/// The approximate memory of a parsed selector per byte of its text.
const MEMORY_PER_BYTE: usize = 8;

/// A parsed selector.
#[derive(Debug)]
pub(super) struct Selector {
    expression: Expression,
    text_bytes: usize,
    header_references: usize,
}

#[derive(Debug)]
enum Expression {
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Header(String),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    Compare(Comparison, Box<[Self; 2]>),
    Calculate(Arithmetic, Box<[Self; 2]>),
    /// A value, and its lower and upper bounds.
    Between(Box<[Self; 3]>),
    IsNull(Box<Self>),
    /// The list is sorted.
    In(Box<Self>, Vec<String>),
    Like(Box<Self>, Box<like::Pattern>),
}

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug)]
enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
}

/// The reason that a text is not a selector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum SelectorError {
    #[error("expected {expected} at byte {position} of the Erlang term")]
    Syntax { expected: &'static str, position: usize },
    #[error("expected `{token}` at byte {position} of the Erlang term")]
    Missing { token: &'static str, position: usize },
    #[error("it has {0} bytes, but the limit is {MAX_SELECTOR_BYTES}")]
    TooLarge(usize),
    #[error("its operators are nested more than {MAX_SELECTOR_DEPTH} levels deep")]
    TooDeep,
    #[error(
        "a LIKE pattern has `_` among more than {} characters between two `%`",
        like::MAX_MASKED_CHARS
    )]
    LongPattern,
}

impl Selector {
    /// Parses the selector in the arguments of a binding.
    pub(super) fn of(arguments: &Arguments) -> Result<Self, RoutingError> {
        let Some(text) = text_in(arguments) else {
            return Err(RoutingError::Invalid(format!(
                "a binding of an x-jms-topic exchange needs a selector, as text in the argument \
                 `{ARGUMENT}`"
            )));
        };
        let invalid = |error| RoutingError::Invalid(format!("invalid `{ARGUMENT}`: {error}"));
        let expression = parse::parse(text).map_err(invalid)?;
        let header_references = expression.header_references();
        Ok(Self { expression, text_bytes: text.len(), header_references })
    }

    /// Returns the approximate memory of the parsed selector of a binding.
    pub(super) fn size_of(arguments: &Arguments) -> usize {
        text_in(arguments).map_or(0, str::len) * MEMORY_PER_BYTE
    }

    /// Returns true if the selector is true, rather than false or unknown.
    pub(super) fn matches(&self, headers: &Arguments) -> bool {
        self.expression.truth(headers) == Some(true)
    }

    /// Returns the most bytes that an evaluation examines, given the length of the longest header.
    pub(super) fn cost(&self, longest_header_bytes: usize) -> u64 {
        self.text_bytes as u64 + self.header_references as u64 * longest_header_bytes as u64
    }
}

impl Expression {
    fn header_references(&self) -> usize {
        let operands: &[Self] = match self {
            Self::Header(_) => return 1,
            Self::Bool(_) | Self::Integer(_) | Self::Float(_) | Self::Text(_) => return 0,
            Self::Not(operand)
            | Self::IsNull(operand)
            | Self::In(operand, _)
            | Self::Like(operand, _) => return operand.header_references(),
            Self::And(operands) | Self::Or(operands) => operands.as_slice(),
            Self::Compare(_, operands) | Self::Calculate(_, operands) => operands.as_slice(),
            Self::Between(operands) => operands.as_slice(),
        };
        operands.iter().map(Self::header_references).sum()
    }
}

fn text_in(arguments: &Arguments) -> Option<&str> {
    arguments.get(ARGUMENT).and_then(Value::as_text)
}
