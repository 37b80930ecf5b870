//! Evaluates a selector with the three-valued logic of SQL (Jakarta Messaging 3.1, section 3.8.1).
//!
//! Where the specification leaves a choice, or RabbitMQ departs from it harmlessly, this follows
//! RabbitMQ: integers do not wrap, a quotient keeps its fraction, and values of different types are
//! unequal.

use std::cmp::Ordering;

use super::{Arithmetic, Comparison, Expression};
use crate::routing::{Arguments, Value};

/// The value of an expression.
#[derive(Clone, Copy)]
enum Operand<'a> {
    /// SQL's `NULL`.
    Unknown,
    Bool(bool),
    Integer(i128),
    /// Never NaN.
    Float(f64),
    Text(&'a str),
    /// A header that is present, but equals nothing, such as a table.
    Other,
}

impl Expression {
    /// Returns `None` for unknown.
    pub(super) fn truth(&self, headers: &Arguments) -> Option<bool> {
        match self.value(headers) {
            Operand::Bool(flag) => Some(flag),
            _ => None,
        }
    }

    fn value<'a>(&'a self, headers: &'a Arguments) -> Operand<'a> {
        let value = |expression: &'a Self| expression.value(headers);
        let truth = |expression: &Self| expression.truth(headers);
        let outcome = match self {
            Self::Integer(integer) => return Operand::Integer((*integer).into()),
            Self::Float(number) => return Operand::Float(*number),
            Self::Text(text) => return Operand::Text(text),
            Self::Header(name) => return headers.get(name).map_or(Operand::Unknown, Operand::of),
            Self::Calculate(operator, operands) => {
                let [left, right] = &**operands;
                return operator.apply(value(left), value(right));
            }
            Self::Bool(flag) => Some(*flag),
            Self::Not(operand) => truth(operand).map(|flag| !flag),
            Self::And(operands) => all(operands.iter().map(truth)),
            Self::Or(operands) => any(operands.iter().map(truth)),
            Self::Compare(comparison, operands) => {
                let [left, right] = &**operands;
                comparison.apply(value(left), value(right))
            }
            Self::Between(operands) => {
                let [tested, low, high] = &**operands;
                let tested = value(tested);
                let is_above = Comparison::GreaterOrEqual.apply(tested, value(low));
                let is_below = Comparison::LessOrEqual.apply(tested, value(high));
                all([is_above, is_below].into_iter())
            }
            Self::IsNull(operand) => Some(matches!(value(operand), Operand::Unknown)),
            Self::In(operand, list) => value(operand)
                .test_text(|text| list.binary_search_by(|item| item.as_str().cmp(text)).is_ok()),
            Self::Like(operand, pattern) => value(operand).test_text(|text| pattern.matches(text)),
        };
        outcome.map_or(Operand::Unknown, Operand::Bool)
    }
}

fn all(truths: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut outcome = Some(true);
    for truth in truths {
        match truth {
            Some(false) => return Some(false),
            Some(true) => (),
            None => outcome = None,
        }
    }
    outcome
}

fn any(truths: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let not = |truth: Option<bool>| truth.map(|flag| !flag);
    not(all(truths.map(not)))
}

impl<'a> Operand<'a> {
    fn of(header: &'a Value) -> Self {
        match header {
            Value::Null => Self::Unknown,
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Integer(integer) => Self::Integer((*integer).into()),
            Value::Timestamp(seconds) => Self::Integer((*seconds).into()),
            Value::Float(number) if number.get().is_nan() => Self::Other,
            Value::Float(number) => Self::Float(number.get()),
            Value::Decimal { scale, digits } => {
                Self::Float(f64::from(digits.cast_signed()) / 10_f64.powi((*scale).into()))
            }
            Value::Text(text) => Self::Text(text),
            Value::Bytes(_) | Value::List(_) | Value::Table(_) => Self::Other,
        }
    }

    const fn as_float(self) -> Option<f64> {
        match self {
            Self::Integer(integer) => Some(integer as f64),
            Self::Float(number) => Some(number),
            _ => None,
        }
    }

    /// A value of another type fails the test.
    fn test_text(self, test: impl FnOnce(&str) -> bool) -> Option<bool> {
        match self {
            Self::Unknown => None,
            Self::Text(text) => Some(test(text)),
            _ => Some(false),
        }
    }

    /// Returns `None` if the types differ.
    fn order(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => Some(left.cmp(&right)),
            (Self::Text(left), Self::Text(right)) => Some(left.cmp(right)),
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(&right)),
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(&right),
            // The conversion can round the integer, so a tie is decided among integers.
            (Self::Integer(left), Self::Float(right)) => {
                Some((left as f64).partial_cmp(&right)?.then(left.cmp(&(right as i128))))
            }
            (Self::Float(_), Self::Integer(_)) => other.order(self).map(Ordering::reverse),
            _ => None,
        }
    }
}

impl Comparison {
    fn apply<'a>(self, left: Operand<'a>, right: Operand<'a>) -> Option<bool> {
        if matches!(left, Operand::Unknown) || matches!(right, Operand::Unknown) {
            return None;
        }
        let Some(order) = left.order(right) else { return Some(matches!(self, Self::NotEqual)) };
        Some(match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        })
    }
}

impl Arithmetic {
    /// The result is unknown unless both operands are numbers, and for `0 / 0`.
    fn apply<'a>(self, left: Operand<'a>, right: Operand<'a>) -> Operand<'a> {
        if let (Operand::Integer(left), Operand::Integer(right)) = (left, right)
            && let Some(exact) = self.of_integers(left, right)
        {
            return Operand::Integer(exact);
        }
        let operands = left.as_float().zip(right.as_float());
        let result = operands.map(|(left, right)| self.of_floats(left, right));
        result.filter(|number| !number.is_nan()).map_or(Operand::Unknown, Operand::Float)
    }

    /// Returns `None` if the result needs a floating-point number.
    const fn of_integers(self, left: i128, right: i128) -> Option<i128> {
        match self {
            Self::Add => left.checked_add(right),
            Self::Subtract => left.checked_sub(right),
            Self::Multiply => left.checked_mul(right),
            Self::Divide => None,
        }
    }

    const fn of_floats(self, left: f64, right: f64) -> f64 {
        match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
        }
    }
}
