//! Copies a large string with one `GET` and one `SET`, which are both atomic.
//!
//! The replica logs the whole string for each change. Appending it in pages would therefore take quadratic
//! time, and a transaction that also sets the TTL would count twice against the limit of a write.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use redis::Reply;

use super::connection::{Connection, command, expect_success};
use super::entry::{self, Entry};
use super::parts::{self, number};
use super::staging::{ExistingKey, Outcome};

/// Copies `key`, of which `entry` has the TTL.
pub(super) async fn copy(
    source: &mut Connection,
    target: &mut Connection,
    key: &Bytes,
    entry: &Entry,
    existing: ExistingKey,
) -> anyhow::Result<Outcome> {
    let value = parts::read_string(source, key).await?;
    let mut set = command("SET", [key.clone(), value]);
    // The upload takes time, which a relative TTL would add to the key's lifetime.
    if let Some(ttl) = entry.remaining_ttl() {
        let expires_at_ms = unix_time_ms(target).await? + ttl.as_millis();
        set.extend(["PXAT".into(), number(expires_at_ms)]);
    }
    if matches!(existing, ExistingKey::Keep) {
        set.push("NX".into());
    }
    let reply = target.write_key(&[set]).await?.swap_remove(0);
    Ok(match expect_success(reply)? {
        Reply::Null => Outcome::KeyExists,
        _ => Outcome::Copied { orphan_count: 0 },
    })
}

/// Reads the server's clock, which may differ from the client's.
async fn unix_time_ms(server: &mut Connection) -> anyhow::Result<u128> {
    const INVALID: &str = "the reply to TIME is invalid";
    let reply = server.call(command("TIME", [])).await?;
    let fields = entry::bulk_strings(reply.items().unwrap_or_default());
    let [seconds, microseconds] = fields.as_slice() else { bail!(INVALID) };
    let parse = |field: &Bytes| String::from_utf8_lossy(field).parse::<u128>().context(INVALID);
    Ok(parse(seconds)? * 1000 + parse(microseconds)? / 1000)
}
