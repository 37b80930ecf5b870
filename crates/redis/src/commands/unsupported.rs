//! The errors for commands that Redis has and this server does not.

use crate::arguments::Keyword;
use crate::error::{Error, excerpt};

pub(crate) const PUB_SUB: &str = "Pub/Sub is not supported; use the topics of the Quartet broker";

/// Returns the error for the command `name`, which no table has.
pub(crate) fn error(name: &[u8]) -> Error {
    match reason(Keyword::new(name).as_str()) {
        Some(reason) => Error::generic(reason),
        None => Error::generic(format_args!("unknown command '{}'", excerpt(name))),
    }
}

/// Explains why a command of Redis is missing, and what to use instead.
fn reason(command: &str) -> Option<&'static str> {
    match command {
        "publish" | "spublish" | "ssubscribe" | "sunsubscribe" | "pubsub" => Some(PUB_SUB),
        "blpop" | "brpop" | "brpoplpush" | "blmove" | "blmpop" | "bzpopmin" | "bzpopmax"
        | "bzmpop" => {
            Some("blocking commands are not supported; use the queues of the Quartet broker")
        }
        "xadd" | "xread" | "xreadgroup" | "xrange" | "xrevrange" | "xlen" | "xtrim" | "xdel"
        | "xack" | "xgroup" | "xinfo" | "xpending" | "xclaim" | "xautoclaim" => {
            Some("streams are not supported; use the topics of the Quartet broker")
        }
        "cluster" | "asking" | "readonly" | "readwrite" => {
            Some("This instance has cluster support disabled")
        }
        "replicaof" | "slaveof" | "failover" | "sync" | "psync" | "save" | "bgsave"
        | "bgrewriteaof" | "shutdown" | "dump" | "restore" | "migrate" => Some(
            "Redis's replication and files are not supported; use the command `quartet replica`",
        ),
        _ => None,
    }
}
