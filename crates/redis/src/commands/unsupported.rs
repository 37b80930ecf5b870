//! The errors for commands that Redis has and this server does not.

use crate::error::{Error, excerpt};

pub(crate) const PUB_SUB: &str = "Pub/Sub is not supported; use the topics of the Quartet broker";

/// Each reason, and the names of its commands.
const REASONS: [(&str, &str); 5] = [
    ("publish spublish ssubscribe sunsubscribe pubsub", PUB_SUB),
    (
        "blpop brpop brpoplpush blmove blmpop bzpopmin bzpopmax bzmpop",
        "blocking commands are not supported; use the queues of the Quartet broker",
    ),
    (
        "xadd xread xreadgroup xrange xrevrange xlen xtrim xdel xack xgroup xinfo xpending xclaim xautoclaim",
        "streams are not supported; use the topics of the Quartet broker",
    ),
    ("cluster asking readonly readwrite", "This instance has cluster support disabled"),
    (
        "replicaof slaveof failover sync psync save bgsave bgrewriteaof shutdown dump restore migrate",
        "Redis's replication and files are not supported; use the command `quartet replica`",
    ),
];

pub(crate) fn error(name: &[u8]) -> Error {
    let is_listed =
        |names: &str| names.split(' ').any(|it| it.as_bytes().eq_ignore_ascii_case(name));
    match REASONS.iter().find(|(names, _)| is_listed(names)) {
        Some((_, reason)) => Error::generic(reason),
        None => Error::generic(format_args!("unknown command '{}'", excerpt(name))),
    }
}
