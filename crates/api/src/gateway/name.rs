//! Validated names of methods, routes and services.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MAX_NAME_BYTES;

/// Name of a method, route or service: 1 to 128 characters from `a-z A-Z 0-9 . _ -`, except `.` and
/// `..`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, example = "orders.price")]
pub struct Name(String);

/// Error for a name with an invalid character or length.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid name `{shown}`: use 1 to {MAX_NAME_BYTES} letters, digits, dots, underscores and dashes"
)]
pub struct InvalidName {
    shown: String,
}

names::impl_name!(Name, InvalidName, MAX_NAME_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_validated_on_parse() {
        for valid in ["a", "orders.price", "A_b-9", &"x".repeat(MAX_NAME_BYTES)] {
            assert!(valid.parse::<Name>().is_ok(), "{valid}");
        }
        for invalid in ["", ".", "..", "a/b", "a b", "ä", "a%2f", &"x".repeat(MAX_NAME_BYTES + 1)]
        {
            assert!(invalid.parse::<Name>().is_err(), "{invalid}");
        }
    }
}
