//! Validation of the `tracestate` header, by the grammar of W3C Trace Context Level 2.
//!
//! The SDK's parser discards the whole header for some valid keys, such as one with a vendor name of 14
//! characters, and accepts empty keys and values. The services therefore forward the header as text.

use http::HeaderValue;
use opentelemetry::trace::TraceState;

const MAX_MEMBERS: usize = 32;
const MAX_KEY_BYTES: usize = 256;
const MAX_VALUE_BYTES: usize = 256;

/// A valid `tracestate` with at least one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VendorState {
    /// The list without optional whitespace, empty members and repeated keys.
    pub(crate) header: HeaderValue,
    /// The members that the SDK accepts, which are exported with each span.
    pub(crate) exported: TraceState,
}

impl VendorState {
    /// Returns `None` if the list is empty or invalid. Of a repeated key, the first and therefore the
    /// most recent value is kept.
    pub(crate) fn parse(list: &str) -> Option<Self> {
        let mut members: Vec<(&str, &str)> = Vec::new();
        let texts = list.split(',').map(|member| member.trim_matches([' ', '\t']));
        for (index, text) in texts.filter(|text| !text.is_empty()).enumerate() {
            let (key, value) = text.split_once('=')?;
            if index >= MAX_MEMBERS || !is_key(key) || !is_value(value) {
                return None;
            }
            if members.iter().all(|(earlier, _)| *earlier != key) {
                members.push((key, value));
            }
        }
        if members.is_empty() {
            return None;
        }
        let header: Vec<_> = members.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let exported = TraceState::from_key_value(members.iter().copied()).or_else(|_error| {
            members.retain(|member| TraceState::from_key_value([*member]).is_ok());
            TraceState::from_key_value(members)
        });
        Some(Self { header: header.join(",").try_into().ok()?, exported: exported.ok()? })
    }
}

fn is_key(key: &str) -> bool {
    key.len() <= MAX_KEY_BYTES
        && key.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit())
        && key.bytes().all(
            |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/' | b'@'),
        )
}

fn is_value(value: &str) -> bool {
    (1..=MAX_VALUE_BYTES).contains(&value.len())
        && value.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: usize) -> String {
        (0..count).map(|index| format!("k{index}=1")).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn valid_list_is_forwarded_without_empty_members_and_repeated_keys() {
        let long_vendor = format!("a=1,{}@{}=2", "t".repeat(241), "v".repeat(14));
        for (list, expected) in [
            ("a=1 ,\t, b= 2,a=3", "a=1,b= 2"),
            ("0a@@b=1", "0a@@b=1"),
            (&long_vendor, &long_vendor),
            (&format!(",,{}", members(32)), &members(32)),
        ] {
            assert_eq!(VendorState::parse(list).unwrap().header, expected);
        }
        assert_eq!(VendorState::parse(&long_vendor).unwrap().exported.get("a"), Some("1"));
    }

    #[test]
    fn invalid_list_is_discarded() {
        let long = format!("a={}", "x".repeat(257));
        let many = members(33);
        for list in ["", "a", "=1", "a=", "a==1", "A=1", "@a=1", "a =1", "a=1\t2", &long, &many] {
            assert_eq!(VendorState::parse(list), None, "{list}");
        }
    }
}
