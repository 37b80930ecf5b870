//! Positions in a stream, which clients call offsets.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A position between two appends. The text form, `<appends>_<bytes>` with 16 digits each, sorts
/// like the positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Appends before it, plus the numbers that its group has skipped.
    pub appends: u64,
    /// Bytes before it, as they are stored.
    pub bytes: u64,
}

/// The text is not a valid position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("offset must be `-1`, `now` or an offset that this server returned")]
pub struct InvalidPosition;

const DIGITS: usize = 16;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$}_{:0DIGITS$}", self.appends, self.bytes)
    }
}

impl std::str::FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let parse_number = |text: &str| {
            let is_number = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_digit());
            if !is_number {
                return Err(InvalidPosition);
            }
            text.parse::<u64>().map_err(|_| InvalidPosition)
        };
        let (appends, bytes) = text.split_once('_').ok_or(InvalidPosition)?;
        Ok(Self { appends: parse_number(appends)?, bytes: parse_number(bytes)? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trips_and_preserves_order(
            a in (0_u64..9_999_999_999_999_999, 0_u64..9_999_999_999_999_999),
            b in (0_u64..9_999_999_999_999_999, 0_u64..9_999_999_999_999_999),
        ) {
            let position = |(appends, bytes)| Position { appends, bytes };
            let a = position(a);
            let b = position(b);
            prop_assert_eq!(a.to_string().parse(), Ok(a));
            prop_assert_eq!(a.to_string().cmp(&b.to_string()), a.cmp(&b));
        }
    }

    #[test]
    fn malformed_text_is_rejected() {
        let zero = Position::default().to_string();
        assert_eq!(zero, "0000000000000000_0000000000000000");
        for text in [
            "",
            "0",
            "0_0",
            "-1",
            "now",
            &zero[1..],
            &format!("{zero}0"),
            "+000000000000000_0000000000000000",
        ] {
            assert_eq!(text.parse::<Position>(), Err(InvalidPosition), "{text}");
        }
    }
}
