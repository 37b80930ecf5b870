//! What methods, routes and services are called.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MAX_NAME_BYTES;

/// Name of a method, route or service: 1 to 128 characters from `a-z A-Z 0-9 . _ -`, except `.` and
/// `..`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, example = "orders.price")]
pub struct Name(String);

/// A name with a character, or of a length, that names may not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid name `{shown}`: use 1 to {MAX_NAME_BYTES} letters, digits, dots, underscores and dashes"
)]
pub struct InvalidName {
    shown: String,
}

impl Name {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = InvalidName;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
        let fits = (1..=MAX_NAME_BYTES).contains(&name.len());
        // A dot segment would be resolved away by every HTTP client.
        if fits && name.bytes().all(allowed) && name != "." && name != ".." {
            Ok(Self(name))
        } else {
            Err(InvalidName { shown: name.chars().take(40).collect() })
        }
    }
}

impl std::str::FromStr for Name {
    type Err = InvalidName;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::try_from(name.to_owned())
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl std::borrow::Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_checked_where_it_enters() {
        for good in ["a", "orders.price", "A_b-9", &"x".repeat(MAX_NAME_BYTES)] {
            assert!(good.parse::<Name>().is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "a b", "ä", "a%2f", &"x".repeat(MAX_NAME_BYTES + 1)] {
            assert!(bad.parse::<Name>().is_err(), "{bad}");
        }
    }
}
