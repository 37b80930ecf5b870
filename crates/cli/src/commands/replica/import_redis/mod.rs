//! `quartet replica import-redis`: copies the keys of a running Redis.
//!
//! Each pass compares every key on both sides and copies those that differ. The import is verified
//! when a pass finds no difference.

mod connection;
mod decoder;
mod entry;
mod parts;
mod staging;
mod stream;
mod string;

use std::collections::BTreeSet;
use std::hash::RandomState;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use redis::Reply;
use serde_json::json;

use crate::commands::Session;
use crate::output::{Output, count, note, say};
use connection::{Address, Command, Connection, KeyRejected, command, expect_success};
use entry::{Entry, KeyState, Measurement};
use parts::Digest;
use staging::{ExistingKey, Outcome};

/// The last pass only compares.
const MAX_PASSES: u32 = 4;
/// The size of the small values that are in memory together.
const CHUNK_BYTES: usize = 16 << 20;
const HAS_OTHER_VALUE: &str = "the replica has another value; --replace overwrites it";

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// The Redis to copy: redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS.
    /// Without a database, all are copied.
    #[arg(long, value_name = "URL", env = "REDIS_URL", hide_env_values = true)]
    from: String,
    /// The Redis listener of any replica node. The password defaults to --token. With a database,
    /// --from must name one too.
    #[arg(long, value_name = "URL")]
    to: String,
    /// Overwrite keys that already have another value in the replica.
    #[arg(long)]
    replace: bool,
}

/// A database of the source that has keys.
struct Database {
    number: u32,
    key_count: u64,
}

/// The state of one key on both sides.
struct Comparison<'a> {
    key: &'a Bytes,
    source: KeyState<Entry>,
    target: KeyState<Entry>,
}

impl Comparison<'_> {
    /// Returns whether a side is too large for a pipeline, so that reading it can take long.
    fn is_large(&self) -> bool {
        let is_large =
            |state: &KeyState<Entry>| matches!(state, Ok(Some(entry)) if entry.is_large());
        is_large(&self.source) || is_large(&self.target)
    }
}

struct Import {
    source: Connection,
    target: Connection,
    output: Output,
    replaces: bool,
    database: u32,
    /// Hashes of the keys that this import may overwrite, and of those that it has reported.
    copied: BTreeSet<u128>,
    rejected: BTreeSet<u128>,
    hashers: [RandomState; 2],
    /// The current pass writes nothing.
    only_compares: bool,
    differences: u64,
    progress: ProgressBar,
}

pub(super) async fn run(session: &Session, args: ImportArgs) -> anyhow::Result<()> {
    let from = Address::parse(&args.from, &session.http.trust).context("invalid --from")?;
    let mut to = Address::parse(&args.to, &session.http.trust).context("invalid --to")?;
    ensure!(
        to.database.is_none() || from.database.is_some(),
        "--to names a database, so --from must name one too"
    );
    if to.credentials.is_empty()
        && let Some(token) = session.http.token()
    {
        to.credentials.push(Bytes::copy_from_slice(token));
    }
    let source_database = from.database;
    let target_database = to.database;
    let mut import = Import {
        source: Connection::open(from).await?,
        target: connect_to_primary(to).await?,
        output: session.output,
        replaces: args.replace,
        database: 0,
        copied: BTreeSet::new(),
        rejected: BTreeSet::new(),
        hashers: Default::default(),
        only_compares: false,
        differences: 0,
        progress: ProgressBar::hidden(),
    };
    let mut databases = databases(&mut import.source).await?;
    if let Some(selected) = source_database {
        databases.retain(|database| database.number == selected);
    }
    let key_count = databases.iter().map(|database| database.key_count).sum();
    for pass in 1..=MAX_PASSES {
        import.only_compares = pass == MAX_PASSES;
        import.differences = 0;
        import.progress = progress_bar(pass, key_count);
        for &Database { number, .. } in &databases {
            import.copy_database(number, target_database.unwrap_or(number)).await?;
        }
        import.progress.finish_and_clear();
        note!(
            "pass {pass}: compared {}; {} differed",
            count(import.progress.position(), "key"),
            import.differences
        );
        if import.differences == 0 {
            break;
        }
    }
    let copied = import.copied.difference(&import.rejected).count();
    let rejected = import.rejected.len();
    match session.output {
        Output::Json => say!("{}", json!({ "copied": copied, "rejected": rejected })),
        Output::Table => say!("copied and verified {}", count(copied as u64, "key")),
    }
    ensure!(rejected == 0, "did not copy {}", count(rejected as u64, "key"));
    Ok(())
}

fn progress_bar(pass: u32, keys: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("pass {msg}: {bar:40} {pos}/{len} keys, {eta} left");
    ProgressBar::new(keys)
        .with_style(style.expect("the template is valid"))
        .with_message(pass.to_string())
}

async fn info(server: &mut Connection) -> anyhow::Result<String> {
    let Reply::Bulk(text) = server.call(command("INFO", [])).await? else {
        bail!("the reply to INFO is not text")
    };
    Ok(String::from_utf8_lossy(&text).into_owned())
}

async fn connect_to_primary(mut address: Address) -> anyhow::Result<Connection> {
    let mut server = Connection::open(address.clone()).await?;
    let info = info(&mut server).await?;
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    ensure!(
        field("quartet_version:").is_some(),
        "--to must be a Quartet replica, and {address} is not one"
    );
    if field("role:") == Some("master") {
        return Ok(server);
    }
    let primary = field("master_host:").zip(field("master_port:"));
    let (host, port) =
        primary.with_context(|| format!("{address} knows of no primary; retry shortly"))?;
    address.host = host.to_owned();
    address.port = port.parse()?;
    Connection::open(address).await
}

async fn databases(source: &mut Connection) -> anyhow::Result<Vec<Database>> {
    let info = info(source).await?;
    if info.contains("cluster_enabled:1") {
        note!("warning: the source is one node of a Redis Cluster; import each of its primaries");
    }
    if info.contains("quartet_version:") || info.contains("redis_mode:sentinel") {
        bail!(
            "--from must be a Redis server with data; to copy a replica, use `quartet replica snapshot`"
        );
    }
    // Such a line reads `db0:keys=12,expires=0,avg_ttl=0`.
    let database = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        let key_count = rest.split(',').next()?;
        Some(Database { number: number.parse().ok()?, key_count: key_count.parse().ok()? })
    };
    Ok(info.lines().filter_map(database).collect())
}

/// Returns the next keys, and `None` after the last.
async fn scan(
    server: &mut Connection,
    cursor: &mut Option<Bytes>,
) -> anyhow::Result<Option<Vec<Bytes>>> {
    let Some(current) = cursor.take() else { return Ok(None) };
    let reply = server.call(command("SCAN", [current, "COUNT".into(), "500".into()])).await?;
    let Some([Reply::Bulk(next), Reply::Array(keys)]) = reply.items() else {
        bail!("the reply to SCAN is invalid")
    };
    // The cursor 0 ends a scan.
    if next != "0" {
        *cursor = Some(next.clone());
    }
    Ok(Some(entry::bulk_strings(keys)))
}

/// Returns the number of leading keys whose values on both sides fit into one chunk, at least 1.
fn chunk_length(sources: &[KeyState<Measurement>], targets: &[KeyState<Measurement>]) -> usize {
    let mut bytes = 0;
    let mut length = 0;
    for (source, target) in sources.iter().zip(targets) {
        bytes += entry::estimated_bytes(source) + entry::estimated_bytes(target);
        if bytes > CHUNK_BYTES {
            break;
        }
        length += 1;
    }
    length.max(1)
}

impl Import {
    /// Returns a 128-bit hash of a key in the current database. It takes less memory than the key.
    fn id(&self, key: &[u8]) -> u128 {
        parts::hash(&self.hashers, &(self.database, key))
    }

    /// Reports a key that cannot be copied, unless an earlier pass has reported it.
    fn reject(&mut self, key: &[u8], reason: &str) {
        if !self.rejected.insert(self.id(key)) {
            return;
        }
        let database = self.database;
        let key = key.escape_ascii();
        self.progress.suspend(|| match self.output {
            Output::Json => say!(
                "{}",
                json!({ "database": database, "key": key.to_string(), "reason": reason })
            ),
            Output::Table => say!("not copied: database {database}, key \"{key}\": {reason}"),
        });
    }

    async fn copy_database(&mut self, database: u32, into: u32) -> anyhow::Result<()> {
        self.database = database;
        self.source.select(database).await?;
        let has_target = into < redis::DATABASES.into();
        self.target.select(if has_target { into } else { 0 }).await?;
        let mut cursor = Some("0".into());
        while let Some(mut keys) = scan(&mut self.source, &mut cursor).await? {
            self.progress.inc(keys.len() as u64);
            keys.retain(|key| !self.rejected.contains(&self.id(key)));
            if has_target {
                self.copy_page(&keys).await?;
            } else {
                for key in &keys {
                    self.reject(key, "the replica has the databases 0 to 15");
                }
            }
        }
        if !has_target {
            return Ok(());
        }
        // A key that the source has deleted since its copy shows only in a scan of the target.
        cursor = Some("0".into());
        while let Some(mut keys) = scan(&mut self.target, &mut cursor).await? {
            keys.retain(|key| self.copied.contains(&self.id(key)));
            let exists = Vec::from_iter(keys.iter().map(|key| command("EXISTS", [key.clone()])));
            let mut replies = self.source.pipeline(&exists).await?.into_iter();
            keys.retain(|_| replies.next() == Some(Reply::Integer(0)));
            self.copy_page(&keys).await?;
        }
        Ok(())
    }

    /// Compares and copies the keys in chunks, so that about [`CHUNK_BYTES`] are in memory.
    async fn copy_page(&mut self, mut keys: &[Bytes]) -> anyhow::Result<()> {
        let mut source_sizes = entry::measure(&mut self.source, keys).await?;
        let mut target_sizes = entry::measure(&mut self.target, keys).await?;
        while !keys.is_empty() {
            let length = chunk_length(&source_sizes, &target_sizes);
            let chunk = keys.split_off(..length).unwrap_or_default();
            let measured = source_sizes.drain(..length).collect();
            let sources = entry::read(&mut self.source, chunk, measured).await?;
            let sources = entry::check_fields(&mut self.source, chunk, sources).await?;
            let measured = target_sizes.drain(..length).collect();
            let targets = entry::read(&mut self.target, chunk, measured).await?;
            let states = sources.into_iter().zip(targets);
            let comparisons = chunk.iter().zip(states).map(|(key, (source, target))| Comparison {
                key,
                source,
                target,
            });
            let (large, small): (Vec<_>, _) = comparisons.partition(Comparison::is_large);
            self.write(small).await?;
            // A pipeline has relative TTLs, so it must not wait for a long copy.
            for comparison in large {
                self.write(vec![comparison]).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the target needs no change.
    async fn is_equal(
        &mut self,
        key: &Bytes,
        source: Option<&Entry>,
        target: Option<&Entry>,
    ) -> anyhow::Result<bool> {
        let (source, target) = match (source, target) {
            // The import deletes only keys that it has written.
            (None, target) => return Ok(target.is_none() || !self.copied.contains(&self.id(key))),
            (Some(source), None) => return Ok(source.is_about_to_expire()),
            (Some(source), Some(target)) => (source, target),
        };
        if !source.has_metadata_of(target) {
            return Ok(false);
        }
        if let (Some(own), Some(other)) = (source.sorted_elements(), target.sorted_elements()) {
            return Ok(own == other);
        }
        // Each read runs to its end, so that no reply stays unread on a connection.
        let (source_digest, target_digest) = tokio::join!(
            Digest::of_key(&mut self.source, key, source, &self.hashers),
            Digest::of_key(&mut self.target, key, target, &self.hashers),
        );
        Ok(source_digest? == target_digest?)
    }

    /// Returns the commands that make the target equal to the source. There are none if it is, or if
    /// the key is large, in which case this function copies it.
    async fn reconcile(&mut self, comparison: Comparison<'_>) -> anyhow::Result<Vec<Command>> {
        let key = comparison.key;
        let source = comparison.source.map_err(KeyRejected)?;
        let target = comparison.target.map_err(KeyRejected)?;
        let id = self.id(key);
        let may_replace = self.replaces || self.copied.contains(&id);
        if self.is_equal(key, source.as_ref(), target.as_ref()).await? {
            if source.is_some() {
                self.copied.insert(id);
            } else {
                self.copied.remove(&id);
            }
            return Ok(Vec::new());
        }
        ensure!(target.is_none() || may_replace, KeyRejected(HAS_OTHER_VALUE.to_owned()));
        if self.only_compares {
            let reason = "it keeps changing; stop its writers, and import again with --replace";
            bail!(KeyRejected(reason.to_owned()));
        }
        let Some(source) = source else {
            self.copied.remove(&id);
            return Ok(vec![command("DEL", [key.clone()])]);
        };
        if let Some(commands) = source.commands(key) {
            self.copied.insert(id);
            return Ok(commands);
        }
        let existing = if may_replace { ExistingKey::Replace } else { ExistingKey::Keep };
        self.copy_large(key, &source, existing).await?;
        Ok(Vec::new())
    }

    async fn copy_large(
        &mut self,
        key: &Bytes,
        source: &Entry,
        existing: ExistingKey,
    ) -> anyhow::Result<()> {
        let outcome = if source.value_type.is_string() {
            string::copy(&mut self.source, &mut self.target, key, source, existing).await?
        } else {
            staging::copy(&mut self.source, &mut self.target, key, source, existing).await?
        };
        match outcome {
            Outcome::Copied { orphan_count } => {
                self.copied.insert(self.id(key));
                if orphan_count > 0 {
                    let ids = count(orphan_count, "pending ID");
                    let key = key.escape_ascii();
                    self.progress.suspend(|| {
                        note!("warning: left out {ids} of deleted entries of the stream \"{key}\"");
                    });
                }
            }
            // The next pass tries again.
            Outcome::SourceChanged => (),
            Outcome::KeyExists => bail!(KeyRejected(HAS_OTHER_VALUE.to_owned())),
        }
        self.differences += 1;
        Ok(())
    }

    /// Reports the key if `error` concerns only it, and otherwise returns the error.
    fn reject_or_fail(&mut self, key: &Bytes, error: anyhow::Error) -> anyhow::Result<()> {
        let rejected: KeyRejected = error.downcast()?;
        if rejected.is_concurrent_change() && !self.only_compares {
            // The next pass tries again.
            self.differences += 1;
        } else {
            self.reject(key, &rejected.0);
        }
        Ok(())
    }

    async fn write(&mut self, comparisons: Vec<Comparison<'_>>) -> anyhow::Result<()> {
        let mut pipeline = Vec::new();
        // The reply to a key's last command, which is EXEC or DEL, is the outcome of its write.
        let mut last_commands = Vec::new();
        for comparison in comparisons {
            let key = comparison.key;
            match self.reconcile(comparison).await {
                Ok(commands) if commands.is_empty() => {}
                Ok(commands) => {
                    pipeline.extend(commands);
                    last_commands.push((key, pipeline.len() - 1));
                }
                Err(error) => self.reject_or_fail(key, error)?,
            }
        }
        let replies = self.target.pipeline(&pipeline).await?;
        for (key, index) in last_commands {
            match expect_success(replies[index].clone()) {
                Ok(_) => self.differences += 1,
                Err(error) => self.reject_or_fail(key, error)?,
            }
        }
        Ok(())
    }
}
