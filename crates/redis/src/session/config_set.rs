//! `CONFIG SET`, which changes only `notify-keyspace-events` and the settings of the slow log.

use std::sync::atomic::Ordering::Relaxed;

use super::slow_commands::slow_log;
use super::{Node, Session};
use crate::access::Role;
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result, excerpt};
use crate::number::integer;
use crate::pubsub::EventFlags;
use crate::reply::Reply;

pub(super) const EVENT_FLAGS: &str = "notify-keyspace-events";
pub(super) const SLOW_LOG_THRESHOLD: &str = "slowlog-log-slower-than";
pub(super) const SLOW_LOG_LEN: &str = "slowlog-max-len";

/// `CONFIG SET name value [name value ...]`
pub(super) fn set(
    session: &mut Session,
    node: &dyn Node,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    let pairs = arguments.pairs().map_err(|_| Error::arity("config|set"))?;
    if pairs.is_empty() {
        return Err(Error::arity("config|set"));
    }
    let mut flags = None;
    let mut numbers = Vec::new();
    for [name, value] in pairs {
        match Keyword::new(name).as_str() {
            EVENT_FLAGS => flags = Some(parse_flags(value)?),
            SLOW_LOG_THRESHOLD => {
                numbers.push((&slow_log(node)?.threshold_us, parse_number(name, value, -1)?))
            }
            SLOW_LOG_LEN => numbers.push((&slow_log(node)?.max_len, parse_number(name, value, 0)?)),
            "maxmemory-policy" => {
                let policy = node.topology().eviction_policy();
                if !value.trim_ascii().eq_ignore_ascii_case(policy.as_bytes()) {
                    return Err(eviction_is_configured(name, policy));
                }
            }
            "maxmemory" => {
                let limit = node.topology().eviction_limit.unwrap_or(0);
                if parse_size(value) != Some(limit) {
                    return Err(eviction_is_configured(name, &limit.to_string()));
                }
            }
            _ => {
                return Err(Error::generic(format_args!(
                    "CONFIG SET supports only {EVENT_FLAGS} and slowlog-*, not '{}'; other \
                     settings are in the replica's configuration",
                    excerpt(name)
                )));
            }
        }
    }
    session.reject_in_transaction()?;
    if !numbers.is_empty() && !session.context.access.is_admin {
        return Err(Error::new(
            "NOPERM changing slowlog-* needs the role `admin` without prefixes",
        ));
    }
    if let Some(flags) = flags {
        set_flags(session, node, flags)?;
    }
    for (setting, number) in numbers {
        setting.store(number, Relaxed);
    }
    Ok(Reply::OK)
}

fn set_flags(session: &mut Session, node: &dyn Node, flags: EventFlags) -> Result<()> {
    let access = &session.context.access;
    if access.require(Role::Write, "config|set").is_ok() && !access.is_restricted() {
        session.pubsub_update().event_flags = Some(flags);
    } else if flags != node.topology().event_flags {
        // An application may set the flags that it needs on each start, although they are in effect.
        return Err(Error::new(format_args!(
            "NOPERM changing {EVENT_FLAGS} needs the role `write` without prefixes; set \
             redis.notify_keyspace_events in the replica's configuration instead"
        )));
    }
    Ok(())
}

/// A change on one node would not outlast a failover, so a client may set only the value in effect.
fn eviction_is_configured(name: &[u8], current: &str) -> Error {
    Error::generic(format_args!(
        "CONFIG SET failed (possibly related to argument '{}') - the value is {current}; to change \
         it, set store.evict_above_bytes and store.eviction_policy on every member",
        excerpt(name)
    ))
}

/// Parses a size with one of Redis's units, such as `100mb`.
fn parse_size(value: &[u8]) -> Option<u64> {
    let text = str::from_utf8(value).ok()?.trim().to_ascii_lowercase();
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit_bytes = match &text[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit_bytes)
}

fn parse_number(name: &[u8], value: &[u8], min: i64) -> Result<i64> {
    integer(value).ok().filter(|number| *number >= min).ok_or_else(|| {
        Error::generic(format_args!(
            "CONFIG SET failed (possibly related to argument '{}') - argument must be an integer \
             of at least {min}",
            excerpt(name)
        ))
    })
}

fn parse_flags(value: &[u8]) -> Result<EventFlags> {
    String::from_utf8_lossy(value).parse().map_err(|error| {
        Error::generic(format_args!(
            "CONFIG SET failed (possibly related to argument '{EVENT_FLAGS}') - {error}"
        ))
    })
}
