//! `quartet kv`: keys of the coordinator or of the replicated store.

use anyhow::{Context as _, bail};
use api::coordinator::{DeleteReply, TXN, WATCH};
use api::replica::Written;
use clap::Subcommand;
use serde_json::{Value, json};

use super::{Session, content_type, json_argument, payload};
use crate::cluster::Service;
use crate::http::{Request, Response};
use crate::output::{self, Output, Table, count, say};
use crate::url::{decode_cursor, decode_key, key_path, query};

#[derive(Debug, clap::Args)]
pub(crate) struct KvArgs {
    /// Key-value store to use.
    #[arg(long, value_enum, default_value = "coordinator", global = true)]
    store: Store,
    #[command(subcommand)]
    command: KvCommand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Store {
    /// The linearizable store for configuration and coordination.
    Coordinator,
    /// The primary-replica store for application data.
    Replica,
}

impl Store {
    const fn service(self) -> Service {
        match self {
            Self::Coordinator => Service::Coordinator,
            Self::Replica => Service::Replica,
        }
    }
}

#[derive(Debug, Subcommand)]
enum KvCommand {
    /// Print the value of a key.
    Get {
        /// Key to read.
        key: String,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Set the value of a key.
    Put {
        /// Key to write.
        key: String,
        /// Value, or - to read it from stdin. It is stored byte for byte.
        value: String,
        /// Write only if the key has this version (ETag). With `*`, write only if the key does not
        /// exist.
        #[arg(long, value_name = "ETAG")]
        if_match: Option<String>,
        #[command(flatten)]
        safety: Safety,
        /// Delete the key after this many seconds (replica only).
        #[arg(long, value_name = "SECONDS")]
        ttl_seconds: Option<u64>,
        /// Attach the key to this lease (coordinator only).
        #[arg(long, value_name = "ID")]
        lease: Option<String>,
    },
    /// Delete a key, or all keys with a prefix.
    #[command(visible_alias = "rm")]
    Del {
        /// Key to delete.
        key: String,
        /// Delete all keys that start with KEY (coordinator only).
        #[arg(long, conflicts_with = "if_match")]
        prefix: bool,
        /// Delete only if the key has this version (ETag).
        #[arg(long, value_name = "ETAG")]
        if_match: Option<String>,
        #[command(flatten)]
        safety: Safety,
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
struct ListArgs {
    /// List only keys that start with this prefix.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Maximum number of keys per page.
    #[arg(long, default_value = "100", value_name = "N")]
    limit: u32,
    /// Cursor of the next page, exactly as the previous page printed it (`next` in JSON output).
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    start: Option<String>,
    #[command(flatten)]
    freshness: Freshness,
}

/// Consistency flags of a read.
#[derive(Debug, clap::Args)]
struct Freshness {
    /// Read consistency. Coordinator: linearizable (default) or serializable. Replica: eventual
    /// (default), bounded, session or strong.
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

impl Freshness {
    fn query(&mut self) -> [(&'static str, Option<String>); 2] {
        let max_lag_ms = self.max_lag_ms.map(|ms| ms.to_string());
        [("consistency", self.consistency.take()), ("max_lag_ms", max_lag_ms)]
    }
}

/// Durability and retry flags of a write.
#[derive(Debug, clap::Args)]
struct Safety {
    /// Acknowledgement level: async, semi, quorum (default) or all (replica only).
    #[arg(long, value_name = "LEVEL")]
    ack: Option<String>,
    /// Idempotency key: a retry with the same key returns the first result.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

pub(crate) async fn run(session: &Session, args: KvArgs) -> anyhow::Result<()> {
    let store = args.store;
    let url = |key: &str| key_path(key).map(|path| session.url(store.service(), &path));
    match args.command {
        KvCommand::Txn { .. } if store == Store::Replica => {
            bail!("`kv txn` supports only the coordinator; use `quartet replica batch`")
        }
        KvCommand::Watch { .. } if store == Store::Replica => {
            bail!("`kv watch` supports only the coordinator; use `quartet replica changes`")
        }
        KvCommand::Del { prefix: true, .. } if store == Store::Replica => {
            bail!("`kv del --prefix` supports only the coordinator")
        }
        KvCommand::Get { key, mut freshness } => {
            let request = Request::get(url(&key)? + &query(&freshness.query()));
            let request = request.header_if("x-session", freshness.session);
            show(session, &key, &session.http.send(request).await?)
        }
        KvCommand::Put { key, value, if_match, safety, ttl_seconds, lease } => {
            let (url, body) = (url(&key)?, payload(&value)?);
            let ttl_seconds = ttl_seconds.map(|seconds| seconds.to_string());
            let pairs = [("ack", safety.ack), ("ttl_seconds", ttl_seconds), ("lease", lease)];
            let (new, version) = match if_match {
                Some(etag) if etag == "*" => (Some(etag), None),
                other => (None, other),
            };
            let request = Request::put(url + &query(&pairs))
                .header_if("if-none-match", new)
                .header_if("if-match", version)
                .header_if("idempotency-key", safety.idempotency_key)
                .body(content_type(&body), body);
            change(session, store, request, &format!("wrote {key}")).await
        }
        KvCommand::Del { key, prefix, if_match, safety } => {
            let pairs = [("ack", safety.ack), ("prefix", prefix.then(|| "true".to_owned()))];
            let request = Request::delete(url(&key)? + &query(&pairs))
                .header_if("if-match", if_match)
                .header_if("idempotency-key", safety.idempotency_key);
            if store == Store::Replica {
                return change(session, store, request, &format!("deleted {key}")).await;
            }
            match session.ask::<DeleteReply>(request).await?.map(|reply| reply.deleted) {
                Some(keys) if prefix => say!("deleted {} with prefix {key}", count(keys, "key")),
                Some(0) => say!("{key} does not exist; nothing was deleted"),
                Some(_) => say!("deleted {key}"),
                None => (),
            }
            Ok(())
        }
        KvCommand::Txn { json, idempotency_key } => {
            let request = Request::post(session.url(Service::Coordinator, TXN))
                .json(&json_argument(&json)?)
                .header_if("idempotency-key", idempotency_key);
            // The nested results do not fit a table.
            Output::Json.json(&session.http.json::<Value>(request).await?)
        }
        KvCommand::Watch { key, prefix, from, max } => {
            let what = if prefix { "prefix" } else { "key" };
            let from = from.map(|from| from.to_string());
            let query = query(&[(what, Some(key)), ("from_revision", from)]);
            watch(session, &(session.url(Service::Coordinator, WATCH) + &query), max).await
        }
        KvCommand::Ls(args) => list(session, store, args).await,
    }
}

/// A line for each change; as JSON what the coordinator says of it.
async fn watch(session: &Session, url: &str, max: u64) -> anyhow::Result<()> {
    let mut events = session.http.events(url).await?.failing_over();
    let mut seen = 0;
    while seen < max {
        let event = events.next().await.context("the watch failed")?;
        if !matches!(&*event.event, "put" | "delete") {
            continue;
        }
        seen += 1;
        if session.output == Output::Json {
            say!("{}", event.data);
            continue;
        }
        let change: Value = serde_json::from_str(&event.data)?;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let value = if event.event == "put" { text(&change["value"]) } else { String::new() };
        let line =
            format!("{}  {}  {}  {value}", change["revision"], event.event, text(&change["key"]));
        say!("{}", line.trim_end());
    }
    Ok(())
}

async fn change(
    session: &Session,
    store: Store,
    request: Request,
    done: &str,
) -> anyhow::Result<()> {
    match store {
        Store::Coordinator => session.tell(request, done).await,
        Store::Replica => {
            if let Some(answer) = session.ask::<Written>(request).await? {
                written(done, &answer);
            }
            Ok(())
        }
    }
}

/// What a write has reached, and the token to read it with.
pub(super) fn written(done: &str, Written { version, acked_by, replayed, .. }: &Written) {
    let replayed = if *replayed { " (result of an earlier request)" } else { "" };
    let nodes = if *acked_by == 1 { "node" } else { "nodes" };
    say!("{done} at version {version}, acknowledged by {acked_by} {nodes}{replayed}");
}

const SHOWN: [&str; 8] = [
    "etag",
    "content-type",
    "x-session",
    "x-lag-ms",
    "x-committed",
    "x-served-by",
    "x-role",
    "x-trace-id",
];

/// The value as it is; with `--output json` also what its headers say.
fn show(session: &Session, key: &str, response: &Response) -> anyhow::Result<()> {
    if session.output == Output::Table {
        let end: &[u8] = if response.body().ends_with(b"\n") { b"" } else { b"\n" };
        output::bytes(&[response.body(), end].concat());
        return Ok(());
    }
    let mut shown = json!({ "key": key });
    match std::str::from_utf8(response.body()) {
        Ok(text) => shown["value"] = Value::from(text),
        Err(_) => shown["value_bytes"] = Value::from(response.body()),
    }
    for header in SHOWN {
        if let Some(value) = response.header(header) {
            shown[header.trim_start_matches("x-").replace('-', "_")] = Value::from(value);
        }
    }
    session.output.json(&shown)
}

async fn list(session: &Session, store: Store, args: ListArgs) -> anyhow::Result<()> {
    let ListArgs { prefix, limit, start, mut freshness } = args;
    let start = start.map(|cursor| match store {
        Store::Coordinator => decode_cursor(&cursor),
        Store::Replica => cursor.into_bytes(),
    });
    let pairs = [("prefix", Some(prefix)), ("limit", Some(limit.to_string()))];
    let pairs = pairs.into_iter().chain(freshness.query());
    let pairs = pairs.map(|(name, value)| (name, value.map(String::into_bytes)));
    let pairs: Vec<_> = pairs.chain([("start", start)]).collect();
    let url = session.url(store.service(), "/v1/kv") + &query(&pairs);
    let request = Request::get(url).header_if("x-session", freshness.session);
    let mut table = Table::new(["KEY", "VALUE", "VERSION"]);
    let next = match store {
        Store::Coordinator => {
            let page = session.ask::<api::coordinator::KeyPage>(request).await?;
            let Some(page) = page else { return Ok(()) };
            for kv in page.kvs {
                let value = kv.value.as_ref().map_or_else(String::new, text);
                table.row([text(&kv.key), cut(&value), kv.mod_revision.to_string()]);
            }
            // A shell would expand a leading tilde.
            page.next.map(|cursor| cursor.replace('~', "%7E"))
        }
        Store::Replica => {
            let page = session.ask::<api::replica::Page>(request).await?;
            let Some(page) = page else { return Ok(()) };
            for item in page.items {
                let value = item.value.or(item.value_base64).unwrap_or_default();
                table.row([decode_key(item.key), cut(&value), item.version.to_string()]);
            }
            page.next
        }
    };
    table.print();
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

/// Long values would break the table; `get` shows them whole.
fn cut(value: &str) -> String {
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
    fn long_values_are_cut_and_short_ones_are_not() {
        assert_eq!(cut("blue"), "blue");
        assert_eq!(cut("a\nb"), "a…");
        assert_eq!(cut(&"x".repeat(100)).chars().count(), 61);
    }
}
