//! The errors for commands that Redis has and this server does not.

use crate::arguments::Keyword;
use crate::error::{Error, excerpt};

const MODULES: &str = "modules are not supported";

/// Returns the error for the command `name`, which no table has.
pub(crate) fn error(name: &[u8]) -> Error {
    match reason(Keyword::new(name).as_str()) {
        Some(reason) => Error::generic(reason),
        // Modules name their commands like `JSON.GET`. Clients detect a missing module by the
        // start of this error.
        None if name.contains(&b'.') => {
            Error::generic(format_args!("unknown command '{}'; {MODULES}", excerpt(name)))
        }
        None => Error::generic(format_args!("unknown command '{}'", excerpt(name))),
    }
}

/// Explains why a command of Redis is missing, and what to use instead.
fn reason(command: &str) -> Option<&'static str> {
    match command {
        "cluster" | "asking" | "restore-asking" | "readonly" | "readwrite" => {
            Some("This instance has cluster support disabled")
        }
        "replicaof" | "slaveof" | "failover" | "sync" | "psync" | "save" | "bgsave"
        | "bgrewriteaof" | "shutdown" => Some(
            "Redis's replication and files are not supported; use the command `quartet replica`",
        ),
        "migrate" => Some("MIGRATE is not supported; use DUMP and RESTORE"),
        "module" => Some(MODULES),
        "function" | "fcall" | "fcall_ro" => {
            Some("functions are not supported; use scripts with EVAL or EVALSHA")
        }
        "geoadd"
        | "geodist"
        | "geohash"
        | "geopos"
        | "geosearch"
        | "geosearchstore"
        | "georadius"
        | "georadius_ro"
        | "georadiusbymember"
        | "georadiusbymember_ro" => Some("geospatial commands are not supported"),
        _ => None,
    }
}
