//! Response types that gained fields after their release.
//!
//! A new field would break programs that write a struct literal. Each such type therefore has two
//! forms: the released one, which ignores the added fields when it parses a response, and one of the
//! same name in a `latest` module, which the services send.

/// Defines each struct twice: with its released fields, and in `mod latest` with the `added` fields
/// too. Within `latest`, the structs refer to each other's latest forms.
macro_rules! extensible {
    ($($(#[$($attribute:tt)*])* pub struct $name:ident { $($released:tt)* } $(added { $($added:tt)* })?)*) => {
        $($(#[$($attribute)*])* pub struct $name { $($released)* })*

        pub(super) mod latest {
            use super::*;

            $($(#[$($attribute)*])* pub struct $name { $($released)* $($($added)*)? })*
        }
    };
}

pub(crate) use extensible;

#[cfg(test)]
mod tests {
    use crate::broker::{QueueStats, latest};

    #[test]
    fn released_form_parses_latest_response() {
        let sent = latest::QueueStats { acked: 3, purged: 4, ..Default::default() };
        let json = serde_json::to_value(sent).unwrap();
        assert_eq!(json["purged"], 4);
        let parsed: QueueStats = serde_json::from_value(json).unwrap();
        assert_eq!(parsed, QueueStats { acked: 3, ..Default::default() });
    }
}
