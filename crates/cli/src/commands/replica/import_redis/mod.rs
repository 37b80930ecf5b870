//! `quartet replica import-redis`: copies the keys of a running Redis.
//!
//! Each pass compares every key on both sides and copies those that differ. The import is verified
//! when a pass finds no difference.

mod connection;
mod entry;

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use redis::Reply;
use serde_json::json;

use crate::commands::Session;
use crate::output::{Output, count, note, say};
use connection::{Address, Connection, command};
use entry::{Entry, Found};

/// The last pass only compares.
const MAX_PASSES: u32 = 4;
/// The size of the values that are in memory together.
const CHUNK_BYTES: usize = 16 << 20;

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
    if to.credentials.is_empty() {
        to.credentials.extend(session.http.token().map(Bytes::copy_from_slice));
    }
    let (only, into) = (from.database, to.database);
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
    databases.retain(|(number, _)| only.is_none_or(|only| only == *number));
    for pass in 1..=MAX_PASSES {
        (import.only_compares, import.differences) = (pass == MAX_PASSES, 0);
        import.progress = progress_bar(pass, databases.iter().map(|(_, keys)| keys).sum());
        for &(database, _) in &databases {
            import.copy_database(database, into.unwrap_or(database)).await?;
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
    let (copied, rejected) =
        (import.copied.difference(&import.rejected).count(), import.rejected.len());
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
    (address.host, address.port) = (host.to_owned(), port.parse()?);
    Connection::open(address).await
}

/// Returns the number and the key count of each database that has keys.
async fn databases(source: &mut Connection) -> anyhow::Result<Vec<(u32, u64)>> {
    let info = info(source).await?;
    if info.contains("cluster_enabled:1") {
        note!("warning: the source is one node of a Redis Cluster; import each of its primaries");
    }
    if info.contains("quartet_version:") || info.contains("redis_mode:sentinel") {
        bail!(
            "--from must be a Redis server with data; to copy a replica, use `quartet replica snapshot`"
        );
    }
    let database = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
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
    *cursor = Some(next.clone()).filter(|next| next != "0");
    Ok(Some(
        keys.iter()
            .filter_map(|key| if let Reply::Bulk(key) = key { Some(key.clone()) } else { None })
            .collect(),
    ))
}

impl Import {
    fn id(&self, key: &[u8]) -> u128 {
        let [high, low] =
            self.hashers.each_ref().map(|it| u128::from(it.hash_one((self.database, key))));
        high << 64 | low
    }

    fn reject(&mut self, key: &[u8], reason: &str) {
        let (is_new, database, key) =
            (self.rejected.insert(self.id(key)), self.database, key.escape_ascii());
        self.progress.suspend(|| match self.output {
            _ if !is_new => (),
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
            match has_target {
                true => self.copy_page(&keys).await?,
                false => keys
                    .iter()
                    .for_each(|key| self.reject(key, "the replica has the databases 0 to 15")),
            }
        }
        // A key that the source has deleted since its copy shows only in a scan of the target.
        cursor = has_target.then(|| "0".into());
        while let Some(mut keys) = scan(&mut self.target, &mut cursor).await? {
            keys.retain(|key| self.copied.contains(&self.id(key)));
            let exists = Vec::from_iter(keys.iter().map(|key| command("EXISTS", [key.clone()])));
            let mut replies = self.source.pipeline(&exists).await?.into_iter();
            keys.retain(|_| replies.next() == Some(Reply::Integer(0)));
            self.copy_page(&keys).await?;
        }
        Ok(())
    }

    async fn copy_page(&mut self, mut keys: &[Bytes]) -> anyhow::Result<()> {
        let mut ours = entry::measure(&mut self.source, keys).await?;
        let mut theirs = entry::measure(&mut self.target, keys).await?;
        while !keys.is_empty() {
            let mut bytes = 0;
            let fits = |size: &usize| {
                bytes += size;
                bytes <= CHUNK_BYTES
            };
            let sizes = ours
                .iter()
                .zip(&theirs)
                .map(|(one, other)| entry::bytes(one) + entry::bytes(other));
            let len = sizes.take_while(fits).count().max(1);
            let chunk = keys.split_off(..len).unwrap_or_default();
            let wanted = entry::read(&mut self.source, chunk, ours.drain(..len).collect()).await?;
            let wanted = entry::check_fields(&mut self.source, chunk, wanted).await?;
            let present =
                entry::read(&mut self.target, chunk, theirs.drain(..len).collect()).await?;
            self.write(chunk.iter().zip(wanted.into_iter().zip(present))).await?;
        }
        Ok(())
    }

    /// Returns whether a key must be written, or the reason why it cannot be.
    fn differs(
        &mut self,
        key: &[u8],
        wanted: Option<&Entry>,
        present: Found<Entry>,
    ) -> Result<bool, String> {
        let (id, present) = (self.id(key), present?);
        let is_equal = wanted.map_or(present.is_none() || !self.copied.contains(&id), |it| {
            it.is_copied_as(present.as_ref())
        });
        if !is_equal && present.is_some() && !self.replaces && !self.copied.contains(&id) {
            return Err("the replica has another value; --replace overwrites it".to_owned());
        }
        if !is_equal && self.only_compares {
            return Err(
                "it keeps changing; stop its writers, and import again with --replace".to_owned()
            );
        }
        _ = if wanted.is_some() { self.copied.insert(id) } else { self.copied.remove(&id) };
        Ok(!is_equal)
    }

    async fn write(
        &mut self,
        keys: impl Iterator<Item = (&Bytes, (Found<Entry>, Found<Entry>))>,
    ) -> anyhow::Result<()> {
        let (mut commands, mut ends) = (Vec::new(), Vec::new());
        for (key, (wanted, present)) in keys {
            match wanted
                .and_then(|wanted| Ok((self.differs(key, wanted.as_ref(), present)?, wanted)))
            {
                Ok((false, _)) => (),
                Ok((true, wanted)) => {
                    commands.extend(wanted.map_or_else(
                        || vec![command("DEL", [key.clone()])],
                        |it| it.commands(key),
                    ));
                    ends.push((key, commands.len() - 1));
                }
                Err(reason) => self.reject(key, &reason),
            }
        }
        let replies = self.target.pipeline(&commands).await?;
        for (key, end) in ends {
            match &replies[end] {
                Reply::Error(error) if matches!(error.code(), "ERR" | "NOPERM") => {
                    self.reject(key, &error.to_string())
                }
                Reply::Error(error) => {
                    bail!("cannot write to the replica: {error}; run the command again")
                }
                _ => self.differences += 1,
            }
        }
        Ok(())
    }
}
