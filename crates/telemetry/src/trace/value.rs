//! Attribute values.

use std::borrow::Cow;
use std::net::IpAddr;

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
    IpAddr as value => address_text(value);
}

/// Like `to_string`, but without `fmt` for IPv4, because every server span has two addresses.
fn address_text(address: IpAddr) -> String {
    let IpAddr::V4(address) = address else { return address.to_string() };
    let mut text = String::with_capacity("255.255.255.255".len());
    for octet in address.octets() {
        if !text.is_empty() {
            text.push('.');
        }
        text.push_str(itoa::Buffer::new().format(octet));
    }
    text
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
    fn address_is_formatted_as_usual() {
        for text in ["0.0.0.0", "10.200.3.255", "::1"] {
            assert_eq!(Value::from(text.parse::<IpAddr>().unwrap()).0.as_str(), text);
        }
    }

    #[test]
    fn integer_beyond_i64_saturates() {
        assert_eq!(Value::from(u64::MAX).0, opentelemetry::Value::I64(i64::MAX));
        assert_eq!(Value::from("orders").0, opentelemetry::Value::from("orders"));
    }
}
