//! `quartet replica get`, `increment` and `ttl`: the key operations that only the replica has.

use anyhow::bail;
use api::replica::IncrementRequest;
use client::request::{KeyRead, KeyWrite, Request};

use super::super::Session;
use super::super::kv::write_replica;
use super::{item_text, readable_key};
use crate::http;
use crate::output::{Table, note, say};
use crate::url::key_bytes;

#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    /// Keys to read, at most 1,024.
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,
    #[command(flatten)]
    options: ReadOptions,
}

/// Consistency flags.
#[derive(Debug, clap::Args)]
pub(super) struct ReadOptions {
    /// Read consistency: strong (default, also linearizable), bounded, session or eventual.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<String>,
    /// Maximum replication lag of the node that serves the read, in milliseconds.
    #[arg(long, value_name = "MS")]
    max_lag_ms: Option<u64>,
    /// Session token from an earlier write or read; the result is at least that recent.
    #[arg(long, value_name = "EPOCH:INDEX")]
    session: Option<String>,
}

impl ReadOptions {
    pub(super) fn add_to<T: KeyRead>(&self, request: Request<T>) -> Request<T> {
        request
            .consistency(self.consistency.as_deref())
            .max_lag_ms(self.max_lag_ms)
            .session_token(self.session.as_deref())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct IncrementArgs {
    /// Key of the counter.
    key: String,
    /// Amount to add, which may be negative.
    #[arg(long, default_value_t = 1, value_name = "N", allow_negative_numbers = true)]
    by: i64,
    /// If this creates the key, delete it after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    ttl_seconds: Option<u64>,
    #[command(flatten)]
    options: UpdateOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TtlArgs {
    /// Key to change. It must exist.
    key: String,
    /// Delete the key after this many seconds from now.
    #[arg(required_unless_present = "remove")]
    seconds: Option<u64>,
    /// Remove the TTL, so that the key does not expire.
    #[arg(long, conflicts_with = "seconds")]
    remove: bool,
    #[command(flatten)]
    options: UpdateOptions,
}

/// Condition, durability and retry flags.
#[derive(Debug, clap::Args)]
struct UpdateOptions {
    /// Write only if the key has this version (ETag). With `*`, write only if the key does not
    /// exist.
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    /// Acknowledgement level: async, semi, quorum (default) or all.
    #[arg(long, value_name = "LEVEL")]
    ack: Option<String>,
    /// Idempotency key: a retry with the same key returns the first result.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

impl UpdateOptions {
    fn add_to<T: KeyWrite>(&self, request: Request<T>) -> Request<T> {
        let request =
            request.ack_level(self.ack.as_deref()).idempotency_key(self.idempotency_key.as_deref());
        match self.if_match.as_deref() {
            // As in `quartet kv put`.
            Some("*") => request.if_absent(),
            etag => request.if_match(etag),
        }
    }
}

pub(super) async fn get(session: &Session, args: GetArgs) -> anyhow::Result<()> {
    let request = args.options.add_to(session.replica()?.get_many(&args.keys));
    let response = match http::send(request).await {
        Ok(response) => response,
        Err(error) if error.status == Some(413) => {
            bail!("{error}\nhint: `quartet kv get --store replica KEY` reads a string of any size")
        }
        Err(error) => return Err(error.into()),
    };
    let Some(response) = session.render(&response)? else { return Ok(()) };
    let mut table = Table::new(["KEY", "VALUE", "VERSION"]);
    for item in response.items {
        let value = item_text(&item);
        table.row([readable_key(item.key), value, item.version.to_string()]);
    }
    table.print();
    for key in response.missing {
        note!("{} does not exist", readable_key(key));
    }
    Ok(())
}

pub(super) async fn increment(session: &Session, args: IncrementArgs) -> anyhow::Result<()> {
    let body = IncrementRequest::new(args.by, args.ttl_seconds);
    let request = session.replica()?.increment(key_bytes(&args.key)?, &body);
    if let Some(response) = session.call(args.options.add_to(request)).await? {
        say!("{}", response.value);
    }
    Ok(())
}

pub(super) async fn ttl(session: &Session, args: TtlArgs) -> anyhow::Result<()> {
    let request = session.replica()?.set_ttl(key_bytes(&args.key)?, args.seconds);
    let done = format!("{} the TTL of {}", if args.remove { "removed" } else { "set" }, args.key);
    write_replica(session, args.options.add_to(request), &done).await
}
