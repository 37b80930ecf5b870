//! `quartet kv`: reads and writes keys in the coordinator or the replica service.

use anyhow::{Context as _, bail};
use api::replica::Written;
use clap::Subcommand;
use client::coordinator::{ListOptions, Watch, WatchItem};
use client::http::Reply;
use client::request::{KeyRead, KeyWrite, Request};
use serde_json::{Value, json};

use super::pages::Pages;
use super::replica::{item_text, readable_key};
use super::{Session, content_type, json_argument, payload};
use crate::cluster::Service;
use crate::http::{self, HttpError};
use crate::output::{self, Output, Table, count, say};
use crate::url::key_bytes;

#[derive(Debug, clap::Args)]
pub(crate) struct KvArgs {
    /// Key-value store to use.
    #[arg(long, value_enum, default_value = "coordinator", global = true)]
    store: Store,
    #[command(subcommand)]
    command: KvCommand,
}

impl KvArgs {
    pub(crate) const fn service(&self) -> Service {
        match self.store {
            Store::Coordinator => Service::Coordinator,
            Store::Replica => Service::Replica,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Store {
    /// The linearizable store for configuration and coordination.
    Coordinator,
    /// The primary-replica store for application data.
    Replica,
}

#[derive(Debug, Subcommand)]
enum KvCommand {
    /// Print the value of a key.
    Get {
        /// Key to read.
        key: String,
        #[command(flatten)]
        read_options: ReadOptions,
    },
    /// Set the value of a key.
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix.
    #[command(visible_alias = "rm")]
    Del {
        /// Key to delete.
        key: String,
        /// Delete all keys that start with KEY.
        #[arg(long, conflicts_with = "if_match")]
        prefix: bool,
        /// Delete only if the key has this version (ETag).
        #[arg(long, value_name = "ETAG")]
        if_match: Option<String>,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// Run an atomic if-then-else transaction (coordinator only).
    ///
    /// For the replica service, use `quartet replica batch`.
    Txn {
        /// Body of POST /v1/txn, with the fields if, then and else, or - to read it from stdin.
        json: String,
        /// Idempotency key: a retry with the same key returns the first result.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Stream changes to a key or prefix (coordinator only).
    ///
    /// For the replica service, use `quartet replica changes`.
    Watch {
        /// Key to watch.
        key: String,
        /// Watch all keys that start with KEY.
        #[arg(long)]
        prefix: bool,
        /// Replay changes starting at this revision. Default: only new changes.
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// Exit after this many changes.
        #[arg(long, default_value_t = u64::MAX, hide_default_value = true, value_name = "N")]
        max: u64,
    },
    /// List keys and their values.
    Ls(ListArgs),
}

#[derive(Debug, clap::Args)]
struct PutArgs {
    /// Key to write.
    key: String,
    /// Value, or - to read it from stdin. It is stored byte for byte.
    value: String,
    /// Write only if the key has this version (ETag). With `*`, write only if the key does not
    /// exist.
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    #[command(flatten)]
    write_options: WriteOptions,
    /// Delete the key after this many seconds.
    #[arg(long, value_name = "SECONDS", conflicts_with = "lease")]
    ttl_seconds: Option<u64>,
    /// Attach the key to this lease (coordinator only).
    #[arg(long, value_name = "ID")]
    lease: Option<String>,
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// List only keys that start with this prefix.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// List one page of at most this many keys. Default: all keys.
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Cursor of the next page, exactly as the previous page printed it (`next` in JSON output).
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    start: Option<String>,
    /// Omit the values.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    read_options: ReadOptions,
}

/// Consistency flags of a read.
#[derive(Debug, clap::Args)]
struct ReadOptions {
    /// Read consistency. Coordinator: linearizable (default) or serializable. Replica: strong
    /// (default), bounded, session or eventual. Strong and linearizable are synonyms.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<String>,
    /// Maximum replication lag of the node that serves the read, in milliseconds (replica only).
    #[arg(long, value_name = "MS")]
    max_lag_ms: Option<u64>,
    /// Session token from an earlier write or read; the result is at least that recent (replica
    /// only).
    #[arg(long, value_name = "EPOCH:INDEX")]
    session: Option<String>,
}

impl ReadOptions {
    fn add_to<T: KeyRead>(&self, request: Request<T>) -> Request<T> {
        request
            .consistency(self.consistency.as_deref())
            .max_lag_ms(self.max_lag_ms)
            .session_token(self.session.as_deref())
    }
}

/// Durability and retry flags of a write.
#[derive(Debug, clap::Args)]
struct WriteOptions {
    /// Acknowledgement level: async, semi, quorum (default) or all (replica only).
    #[arg(long, value_name = "LEVEL")]
    ack: Option<String>,
    /// Idempotency key: a retry with the same key returns the first result.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

impl WriteOptions {
    fn add_to<T: KeyWrite>(&self, request: Request<T>) -> Request<T> {
        request.ack_level(self.ack.as_deref()).idempotency_key(self.idempotency_key.as_deref())
    }
}

impl PutArgs {
    fn add_to<T: KeyWrite>(&self, request: Request<T>) -> Request<T> {
        let request = self
            .write_options
            .add_to(request)
            .ttl_seconds(self.ttl_seconds)
            .lease(self.lease.as_ref());
        match self.if_match.as_deref() {
            Some("*") => request.if_absent(),
            etag => request.if_match(etag),
        }
    }
}

pub(crate) async fn run(session: &Session, args: KvArgs) -> anyhow::Result<()> {
    let store = args.store;
    match args.command {
        KvCommand::Txn { .. } if store == Store::Replica => {
            bail!("`kv txn` supports only the coordinator; use `quartet replica batch`")
        }
        KvCommand::Watch { .. } if store == Store::Replica => {
            bail!("`kv watch` supports only the coordinator; use `quartet replica changes`")
        }
        KvCommand::Del { key, prefix: true, write_options, .. } if store == Store::Replica => {
            let request = session.replica()?.delete_prefix(key_bytes(&key)?);
            if let Some(reply) = session.call(write_options.add_to(request)).await? {
                say!("deleted {} with prefix {key}", count(reply.deleted, "key"));
            }
            Ok(())
        }
        KvCommand::Get { key, read_options } => {
            let request = match store {
                Store::Coordinator => session.coordinator()?.requests().get(key_bytes(&key)?),
                Store::Replica => session.replica()?.get(key_bytes(&key)?),
            };
            match http::send(read_options.add_to(request)).await {
                Ok(response) => show(session, &key, response.reply()),
                Err(error) if error.status == Some(404) && store == Store::Coordinator => bail!(
                    "{error}\nhint: this command has read the coordinator; to read the replica \
                     service, pass --store replica"
                ),
                Err(error) => Err(error.into()),
            }
        }
        KvCommand::Put(args) => put(session, store, &args).await,
        KvCommand::Del { key, if_match, write_options, .. } if store == Store::Replica => {
            let request = session.replica()?.delete(key_bytes(&key)?).if_match(if_match.as_deref());
            write_replica(session, write_options.add_to(request), &format!("deleted {key}")).await
        }
        KvCommand::Del { key, prefix, if_match, write_options } => {
            let coordinator = session.coordinator()?.requests();
            let request = if prefix {
                coordinator.delete_prefix(key_bytes(&key)?)
            } else {
                coordinator.delete(key_bytes(&key)?).if_match(if_match.as_deref())
            };
            match session.call(write_options.add_to(request)).await?.map(|reply| reply.deleted) {
                Some(keys) if prefix => say!("deleted {} with prefix {key}", count(keys, "key")),
                Some(0) => say!("{key} does not exist; nothing was deleted"),
                Some(_) => say!("deleted {key}"),
                None => (),
            }
            Ok(())
        }
        KvCommand::Txn { json, idempotency_key } => {
            let request = session.coordinator()?.requests().txn_json(&json_argument(&json)?);
            let response = http::send(request.idempotency_key(idempotency_key.as_deref())).await?;
            // The nested results do not fit a table.
            Output::Json.json(&http::json_value(&response)?)
        }
        KvCommand::Watch { key, prefix, from, max } => {
            let coordinator = session.coordinator()?;
            let opened = if prefix {
                coordinator.watch_prefix(key.as_bytes(), from).await
            } else {
                coordinator.watch(key.as_bytes(), from).await
            };
            watch(session, opened.map_err(HttpError::from)?, max).await
        }
        KvCommand::Ls(args) => list(session, store, args).await,
    }
}

async fn put(session: &Session, store: Store, args: &PutArgs) -> anyhow::Result<()> {
    let key = key_bytes(&args.key)?;
    let value = payload(&args.value)?;
    let done = format!("wrote {}", args.key);
    if store == Store::Coordinator {
        let request = session.coordinator()?.requests().put(key, value);
        return session.execute(args.add_to(request), &done).await;
    }
    let request = if value.is_empty() {
        session.replica()?.put_empty(key)
    } else {
        session.replica()?.put(key, content_type(&value), value)
    };
    write_replica(session, args.add_to(request), &done).await
}

/// Prints a line for each change; with `--output json`, the coordinator's own event.
async fn watch(session: &Session, mut watch: Watch, max: u64) -> anyhow::Result<()> {
    let mut printed = 0;
    while printed < max {
        let (kind, change) = match watch.next().await.context("the watch failed")? {
            WatchItem::Put(change) => ("put", change),
            WatchItem::Delete(change) => ("delete", change),
            WatchItem::Bookmark { .. } => continue,
        };
        printed += 1;
        if session.output == Output::Json {
            say!("{}", serde_json::to_string(&change)?);
            continue;
        }
        let change = serde_json::to_value(change)?;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let value = if kind == "put" { text(&change["value"]) } else { String::new() };
        let line = format!("{}  {kind}  {}  {value}", change["revision"], text(&change["key"]));
        output::event(line.trim_end());
    }
    Ok(())
}

/// Sends a write to the replica service, and prints its version and durability.
pub(super) async fn write_replica(
    session: &Session,
    request: Request<Written>,
    done: &str,
) -> anyhow::Result<()> {
    let Some(Written { version, acked_by, replayed, .. }) = session.call(request).await? else {
        return Ok(());
    };
    let replayed = if replayed { " (result of an earlier request)" } else { "" };
    let nodes = if acked_by == 1 { "node" } else { "nodes" };
    say!("{done} at version {version}, acknowledged by {acked_by} {nodes}{replayed}");
    Ok(())
}

const METADATA_HEADERS: [&str; 9] = [
    "etag",
    "content-type",
    "x-ttl-seconds",
    "x-session",
    "x-lag-ms",
    "x-committed",
    "x-served-by",
    "x-role",
    "x-trace-id",
];

/// Prints the value. With `--output json`, also prints the metadata from the response headers.
fn show(session: &Session, key: &str, response: &Reply) -> anyhow::Result<()> {
    let body: &[u8] = &response.body;
    if session.output == Output::Table {
        let end: &[u8] = if body.ends_with(b"\n") { b"" } else { b"\n" };
        output::bytes(&[body, end].concat());
        return Ok(());
    }
    let mut document = json!({ "key": key });
    match std::str::from_utf8(body) {
        Ok(text) => document["value"] = Value::from(text),
        Err(_) => document["value_bytes"] = Value::from(body),
    }
    for header in METADATA_HEADERS {
        if let Some(value) = response.header(header) {
            document[header.trim_start_matches("x-").replace('-', "_")] = Value::from(value);
        }
    }
    session.output.json(&document)
}

async fn list(session: &Session, store: Store, args: ListArgs) -> anyhow::Result<()> {
    /// The largest page that both stores return.
    const PAGE_KEYS: u32 = 1000;
    let ListArgs { prefix, limit, start, keys_only, read_options } = args;
    let page_keys = limit.unwrap_or(PAGE_KEYS);
    let mut table = Table::new(["KEY", "VALUE", "VERSION"]);
    let mut pages = Pages::new(if store == Store::Coordinator { "kvs" } else { "items" });
    let mut next = start;
    let mut revision = None;
    loop {
        if store == Store::Coordinator {
            let options =
                ListOptions { start: next, limit: Some(page_keys.into()), keys_only, revision };
            let request = session.coordinator()?.requests().list(prefix.as_bytes(), &options);
            let response = http::send(read_options.add_to(request)).await?;
            pages.add(http::json_value(&response)?);
            let page = http::parse(&response)?;
            for kv in page.kvs {
                let value = kv.value.as_ref().map_or_else(String::new, text);
                table.row([text(&kv.key), truncate(&value), kv.mod_revision.to_string()]);
            }
            revision = revision.or(Some(page.revision));
            // A shell would expand a leading tilde.
            next = page.next.map(|cursor| cursor.replace('~', "%7E"));
        } else {
            let request = session.replica()?.list(
                prefix.as_bytes(),
                next.as_deref(),
                Some(page_keys as usize),
            );
            let response = http::send(read_options.add_to(request.keys_only(keys_only))).await?;
            pages.add(http::json_value(&response)?);
            let page = http::parse(&response)?;
            for item in page.items {
                let value = item_text(&item);
                table.row([readable_key(item.key), truncate(&value), item.version.to_string()]);
            }
            next = page.next;
        }
        if next.is_none() || limit.is_some() {
            break;
        }
    }
    pages.print(session.output, &table)?;
    if let Some(next) = next {
        crate::output::note!("more keys follow; continue with --start {next}");
    }
    Ok(())
}

pub(super) fn text(text: &api::coordinator::Text) -> String {
    match text {
        api::coordinator::Text::Plain(text) => text.clone(),
        api::coordinator::Text::Encoded(_) => {
            text.decode().map_or_else(|_| String::new(), |bytes| bytes.escape_ascii().to_string())
        }
    }
}

/// Shortens a value to one table cell. `kv get` prints the full value.
fn truncate(value: &str) -> String {
    const WIDTH: usize = 60;
    let line = value.lines().next().unwrap_or_default();
    if line.chars().count() <= WIDTH && line.len() == value.len() {
        return line.to_owned();
    }
    line.chars().take(WIDTH).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_or_multiline_values_are_truncated() {
        assert_eq!(truncate("blue"), "blue");
        assert_eq!(truncate("a\nb"), "a…");
        assert_eq!(truncate(&"x".repeat(100)).chars().count(), 61);
    }
}
