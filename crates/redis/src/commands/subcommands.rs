//! The numbers of arguments of subcommands. As in Redis, a transaction does not queue a wrong number.

use bytes::Bytes;

use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arity, Keyword};
use crate::error::Result;

/// Each subcommand as `command|subcommand`, with the number of arguments that follow it.
const ARITIES: &[(&str, Arity)] = &[
    ("xgroup|create", AtLeast(3)),
    ("xgroup|createconsumer", Exactly(3)),
    ("xgroup|delconsumer", Exactly(3)),
    ("xgroup|destroy", Exactly(2)),
    ("xgroup|help", Exactly(0)),
    ("xgroup|setid", AtLeast(3)),
    ("xinfo|consumers", Exactly(2)),
    ("xinfo|groups", Exactly(1)),
    ("xinfo|help", Exactly(0)),
    ("xinfo|stream", AtLeast(1)),
];

/// Checks a `request` for `command`, if it names a known subcommand.
pub(super) fn check_arity(command: &str, request: &[Bytes]) -> Result<()> {
    let ("xgroup" | "xinfo", [_, subcommand, ..]) = (command, request) else { return Ok(()) };
    let subcommand = Keyword::new(subcommand);
    for (name, arity) in ARITIES {
        if name.split_once('|') == Some((command, subcommand.as_str())) {
            return arity.check(name, &request[1..]);
        }
    }
    Ok(())
}
