//! `quartet replica import-redis`: copies the keys of a running Redis.
//!
//! Each pass compares every key of both sides, and copies those that differ. The import is verified
//! when a pass finds no difference.
//!
//! **Invariant:** without `--delete-extra`, the import deletes only keys that it has copied or verified
//! in the same run. The replica may hold the keys of other applications.

mod connection;
mod decoder;
mod entry;
mod extra_keys;
mod parts;
mod staging;
mod stream;
mod string;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::RandomState;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use redis::Reply;
use serde_json::json;

use crate::commands::{IncompleteArgs, Session};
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
const KEEPS_CHANGING: &str = "it keeps changing; stop its writers, and import again with --replace";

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
    /// Delete the keys that only the replica has, in the databases that are copied. Otherwise such a
    /// key fails the import, unless --allow-incomplete keeps it.
    #[arg(long)]
    delete_extra: bool,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

/// A database of the source, and its counterpart in the target.
struct Database {
    number: u32,
    /// `None` if the replica has no such database.
    target: Option<u32>,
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
    deletes_extra: bool,
    incomplete: IncompleteArgs,
    /// The databases that the URLs name.
    source_database: Option<u32>,
    target_database: Option<u32>,
    database: u32,
    source_has_database: bool,
    /// Hashes of the keys that this import may overwrite, and of those that it has reported.
    copied: BTreeSet<u128>,
    rejected: BTreeSet<u128>,
    /// Hashes of the keys that only the target has, and that stay there.
    extra: BTreeSet<u128>,
    deleted: u64,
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
        deletes_extra: args.delete_extra,
        incomplete: args.incomplete,
        source_database,
        target_database,
        database: 0,
        source_has_database: false,
        copied: BTreeSet::new(),
        rejected: BTreeSet::new(),
        extra: BTreeSet::new(),
        deleted: 0,
        hashers: Default::default(),
        only_compares: false,
        differences: 0,
        progress: ProgressBar::hidden(),
    };
    check_source(&mut import.source, args.incomplete).await?;
    if !args.delete_extra && !args.incomplete.is_allowed() {
        import.ensure_no_extra_keys().await?;
    }
    for pass in 1..=MAX_PASSES {
        import.run_pass(pass).await?;
        if import.differences == 0 {
            break;
        }
    }
    import.finish()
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

async fn check_source(source: &mut Connection, incomplete: IncompleteArgs) -> anyhow::Result<()> {
    let info = info(source).await?;
    if info.contains("quartet_version:") || info.contains("redis_mode:sentinel") {
        bail!(
            "--from must be a Redis server with data; to copy a replica, use `quartet replica snapshot`"
        );
    }
    // Such a server lists too few keys, and the others would count as deleted.
    let is_loading = |line: &str| matches!(line, "loading:1" | "master_sync_in_progress:1");
    ensure!(
        !info.lines().any(is_loading),
        "the source is loading its data; retry when it has finished"
    );
    if info.contains("cluster_enabled:1") {
        incomplete.accept(
            "the source is one node of a Redis Cluster, so each of its primaries needs an import",
        )?;
    }
    Ok(())
}

/// Returns the number of keys in each database that has any.
async fn key_counts(source: &mut Connection) -> anyhow::Result<BTreeMap<u32, u64>> {
    // Such a line reads `db0:keys=12,expires=0,avg_ttl=0`.
    let database = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    Ok(info(source).await?.lines().filter_map(database).collect())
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
        if self.rejected.insert(self.id(key)) {
            self.print_key("not copied", key, reason);
        }
    }

    /// Reports a key that only the target has, unless an earlier pass has reported it.
    fn keep_extra(&mut self, key: &[u8]) {
        if self.extra.insert(self.id(key)) {
            self.print_key("extra", key, "only the replica has it");
        }
    }

    fn print_key(&self, label: &str, key: &[u8], reason: &str) {
        let database = self.database;
        let key = key.escape_ascii();
        self.progress.suspend(|| match self.output {
            Output::Json => say!(
                "{}",
                json!({ "database": database, "key": key.to_string(), "reason": reason })
            ),
            Output::Table => say!("{label}: database {database}, key \"{key}\": {reason}"),
        });
    }

    /// Returns the databases to compare. Those that are empty in the source may have keys in the target.
    async fn databases(&mut self) -> anyhow::Result<Vec<Database>> {
        let key_counts = key_counts(&mut self.source).await?;
        let available = 0..u32::from(redis::DATABASES);
        let numbers: BTreeSet<u32> = match self.source_database {
            Some(number) => [number].into(),
            None => available.clone().chain(key_counts.keys().copied()).collect(),
        };
        let database = |number| Database {
            number,
            target: Some(self.target_database.unwrap_or(number))
                .filter(|target| available.contains(target)),
            key_count: key_counts.get(&number).copied().unwrap_or_default(),
        };
        Ok(numbers.into_iter().map(database).collect())
    }

    async fn select(&mut self, database: &Database) -> anyhow::Result<()> {
        self.database = database.number;
        // The source may have fewer databases than the replica.
        let probe = [command("SELECT", [parts::number(database.number)])];
        self.source_has_database = database.key_count > 0
            || !matches!(self.source.pipeline(&probe).await?[..], [Reply::Error(_)]);
        if self.source_has_database {
            self.source.select(database.number).await?;
        }
        self.target.select(database.target.unwrap_or_default()).await
    }

    /// Fails if the target has keys that the source lacks. It writes nothing.
    async fn ensure_no_extra_keys(&mut self) -> anyhow::Result<()> {
        for database in self.databases().await? {
            self.select(&database).await?;
            self.compare_target_keys(&database).await?;
        }
        if self.extra.is_empty() {
            return Ok(());
        }
        if self.output == Output::Json {
            self.print_summary();
        }
        Err(self.extra_keys_error().context("nothing was changed"))
    }

    fn extra_keys_error(&self) -> anyhow::Error {
        anyhow::anyhow!(
            "the replica has {} that the source lacks; pass --delete-extra to delete such keys, or \
             --allow-incomplete to keep them",
            count(self.extra.len() as u64, "key")
        )
    }

    async fn run_pass(&mut self, pass: u32) -> anyhow::Result<()> {
        let databases = self.databases().await?;
        self.only_compares = pass == MAX_PASSES;
        self.differences = 0;
        self.progress =
            progress_bar(pass, databases.iter().map(|database| database.key_count).sum());
        for database in &databases {
            self.select(database).await?;
            self.copy_source_keys(database).await?;
            self.compare_target_keys(database).await?;
        }
        self.progress.finish_and_clear();
        let extra = self.extra.len() as u64;
        let compared = count(self.progress.position() + extra, "key");
        note!("pass {pass}: compared {compared}; {} differed", self.differences + extra);
        Ok(())
    }

    fn print_summary(&self) {
        let copied = self.copied.difference(&self.rejected).count();
        let Self { rejected, extra, deleted, .. } = self;
        let summary = json!({
            "copied": copied, "rejected": rejected.len(), "extra": extra.len(), "deleted": deleted,
        });
        let copied = count(copied as u64, "key");
        match self.output {
            Output::Json => say!("{summary}"),
            Output::Table if *deleted > 0 => {
                say!("copied and verified {copied}, deleted {deleted}")
            }
            Output::Table => say!("copied and verified {copied}"),
        }
    }

    /// Prints the result, and fails unless both sides are equal except for the accepted differences.
    fn finish(self) -> anyhow::Result<()> {
        self.print_summary();
        let rejected = self.rejected.len() as u64;
        ensure!(rejected == 0, "did not copy {}", count(rejected, "key"));
        ensure!(self.extra.is_empty() || self.incomplete.is_allowed(), self.extra_keys_error());
        Ok(())
    }

    async fn copy_source_keys(&mut self, database: &Database) -> anyhow::Result<()> {
        let mut cursor = self.source_has_database.then(|| "0".into());
        while let Some(mut keys) = scan(&mut self.source, &mut cursor).await? {
            self.progress.inc(keys.len() as u64);
            keys.retain(|key| !self.rejected.contains(&self.id(key)));
            if database.target.is_some() {
                self.copy_page(&keys).await?;
            } else {
                for key in &keys {
                    self.reject(key, "the replica has the databases 0 to 15");
                }
            }
        }
        Ok(())
    }

    /// Deletes or reports each key that only the target has.
    async fn compare_target_keys(&mut self, database: &Database) -> anyhow::Result<()> {
        let mut cursor = database.target.map(|_| "0".into());
        while let Some(mut keys) = scan(&mut self.target, &mut cursor).await? {
            keys.retain(|key| !self.rejected.contains(&self.id(key)));
            let source = self.source_has_database.then_some(&mut self.source);
            let mut obsolete = Vec::new();
            for key in extra_keys::find(source, &mut self.target, keys).await? {
                if !self.deletes_extra && !self.copied.contains(&self.id(&key)) {
                    self.keep_extra(&key);
                } else if self.only_compares {
                    self.reject(&key, KEEPS_CHANGING);
                } else {
                    obsolete.push(key);
                }
            }
            self.delete(&obsolete).await?;
        }
        Ok(())
    }

    async fn delete(&mut self, keys: &[Bytes]) -> anyhow::Result<()> {
        let replies = self.target.pipeline(&extra_keys::commands("DEL", keys)).await?;
        for (key, reply) in keys.iter().zip(replies) {
            match expect_success(reply) {
                Ok(_) => {
                    self.deleted += u64::from(!self.copied.remove(&self.id(key)));
                    self.differences += 1;
                }
                Err(error) => self.reject_or_fail(key, error)?,
            }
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
            // The scan of the target finds any other key that the source has deleted.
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
            bail!(KeyRejected(KEEPS_CHANGING.to_owned()));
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
            staging::copy(
                &mut self.source,
                &mut self.target,
                key,
                source,
                existing,
                self.incomplete,
            )
            .await?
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
