//! Attribute values.

use std::borrow::Cow;

/// Text, a number or a boolean. Text that is not `'static` is copied, but only for recorded spans.
#[derive(Clone, Debug)]
pub struct Value(pub(crate) opentelemetry::Value);

macro_rules! from {
    ($($source:ty as $value:ident => $into:expr;)+) => {$(
        impl From<$source> for Value {
            fn from($value: $source) -> Self {
                Self($into.into())
            }
        }
    )+};
}

from! {
    bool as value => value;
    i64 as value => value;
    u64 as value => i64::try_from(value).unwrap_or(i64::MAX);
    usize as value => i64::try_from(value).unwrap_or(i64::MAX);
    u32 as value => i64::from(value);
    i32 as value => i64::from(value);
    u16 as value => i64::from(value);
    f64 as value => value;
    String as value => value;
    Cow<'static, str> as value => value;
    &str as value => value.to_owned();
    &String as value => value.clone();
}

impl Value {
    /// Text that is used without a copy.
    #[must_use]
    pub fn constant(text: &'static str) -> Self {
        Self(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_beyond_i64_saturates() {
        assert_eq!(Value::from(u64::MAX).0, opentelemetry::Value::I64(i64::MAX));
        assert_eq!(Value::from("orders").0, opentelemetry::Value::from("orders"));
    }
}
