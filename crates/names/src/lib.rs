//! The validation rule for names that appear in URL paths: topics, queues, routes and RPC methods.
//!
//! `api` and `messaging` each have a public `Name` type with its own length limit. Both take their
//! rule and their conversions from this crate.

/// Returns whether `name` has 1 to `max_bytes` characters from `A-Z a-z 0-9 . _ -`.
///
/// `.` and `..` are invalid, because HTTP clients remove dot segments from a path (RFC 3986, 5.2.4).
#[must_use]
pub fn is_valid(name: &str, max_bytes: usize) -> bool {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
    (1..=max_bytes).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !matches!(name, "." | "..")
}

/// Implements parsing and the string conversions for `struct $Name(String)`.
///
/// `$Invalid` is a struct whose `shown` field receives the start of a rejected name.
#[macro_export]
macro_rules! impl_name {
    ($Name:ident, $Invalid:ident, $max_bytes:expr) => {
        impl $Name {
            /// Returns the name as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $Name {
            type Error = $Invalid;

            fn try_from(name: String) -> Result<Self, Self::Error> {
                if $crate::is_valid(&name, $max_bytes) {
                    Ok(Self(name))
                } else {
                    Err($Invalid { shown: name.chars().take(40).collect() })
                }
            }
        }

        impl std::str::FromStr for $Name {
            type Err = $Invalid;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                Self::try_from(name.to_owned())
            }
        }

        impl From<$Name> for String {
            fn from(name: $Name) -> Self {
                name.0
            }
        }

        impl std::borrow::Borrow<str> for $Name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $Name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}
