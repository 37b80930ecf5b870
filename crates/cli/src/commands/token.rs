//! `quartet token`: creates, lists and removes the entries of a token file.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::num::NonZeroU16;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use api::auth::latest::{Rate, RateLimit, TokenEntry, TokenFile, TokenRole};
use clap::Subcommand;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::output::{Output, Table, count, note, say};
use crate::{atomic_file, token_secret, token_text};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, print it once and append its hash and SCRAM keys to the token file.
    ///
    /// Existing entries are not changed. To rotate a token, create another one with the same name,
    /// distribute it, then run `quartet token rm NAME --keep-newest`.
    New {
        /// Name of the token's holder, shown in logs. It is also the user name for SCRAM.
        name: String,
        /// Roles to grant (comma-separated): observe (only look, for dashboards), read, write,
        /// consume (receive and settle messages), admin (everything, including managing topics,
        /// queues and routes) or archive (only `quartet backup run`).
        #[arg(long = "role", required = true, value_delimiter = ',', value_name = "ROLE",
              value_parser = role)]
        roles: Vec<TokenRole>,
        /// Restrict the token to topics, queues, keys and routes whose names start with one of
        /// these prefixes (comma-separated).
        #[arg(long = "prefix", value_delimiter = ',', value_name = "PREFIX")]
        prefixes: Vec<String>,
        /// Days until the token expires. Default: never.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        days: Option<u16>,
        #[command(flatten)]
        rate_limit: RateLimitArgs,
        #[command(flatten)]
        file: File,
    },
    /// Remove a token from the token file, which revokes it.
    ///
    /// Comments and rate limits are kept. Authentication stays on after the last token is removed.
    #[command(visible_alias = "remove")]
    Rm {
        /// Name of the token.
        name: String,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        file: File,
    },
    /// Read an existing token from standard input, and append its SCRAM keys to the token file.
    ///
    /// A token that a release before 0.3.0 created has no such keys, so Kafka clients can use it
    /// only with SASL PLAIN.
    AddScram {
        #[command(flatten)]
        file: File,
    },
    /// List the tokens in a token file with their roles, prefixes, expiry and rate limits.
    List {
        #[command(flatten)]
        file: File,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct File {
    /// Token file, which the services read through the setting `auth.tokens_file`.
    #[arg(long = "file", default_value = "tokens.toml", value_name = "FILE")]
    path: PathBuf,
    /// Use the token files of all hosts in this directory of `quartet init`.
    #[arg(long, value_name = "DIR", conflicts_with = "path")]
    dir: Option<PathBuf>,
}

impl File {
    /// Returns at least one path. With `--dir`, all of them are valid token files.
    fn paths(&self) -> anyhow::Result<Vec<PathBuf>> {
        let Some(dir) = &self.dir else { return Ok(vec![self.path.clone()]) };
        let entries = dir.read_dir().with_context(|| format!("cannot read {}", dir.display()))?;
        let mut paths = Vec::new();
        for entry in entries {
            let secrets = entry?.path().join("secrets");
            if secrets.is_dir() {
                let path = secrets.join("tokens.toml");
                read(&path)?;
                paths.push(path);
            }
        }
        ensure!(
            !paths.is_empty(),
            "{} has no hosts; pass the --out of `quartet init`",
            dir.display()
        );
        paths.sort();
        Ok(paths)
    }

    /// Returns the first file, with the entries that only the others have.
    fn merged(&self) -> anyhow::Result<TokenFile> {
        let paths = self.paths()?;
        let mut merged = read(&paths[0])?;
        for path in &paths[1..] {
            let mut entries = read(path)?.tokens;
            entries.retain(|entry| merged.tokens.iter().all(|known| known.sha256 != entry.sha256));
            merged.tokens.extend(entries);
        }
        Ok(merged)
    }

    fn note_distribution(&self) {
        if let Some(dir) = &self.dir {
            note!("{}", crate::init::copy_secrets(dir));
        }
    }

    fn label(&self) -> String {
        let pattern = self.dir.as_ref().map(|dir| dir.join("*/secrets/tokens.toml"));
        pattern.as_ref().unwrap_or(&self.path).display().to_string()
    }
}

#[derive(Debug, Default, clap::Args)]
#[group(multiple = false)]
pub(crate) struct Selection {
    /// Among several tokens with the name, remove the one whose SHA-256 starts with these digits.
    #[arg(long, value_name = "DIGITS", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// Remove all tokens with the name, except the last one in the file.
    #[arg(long)]
    keep_newest: bool,
    /// Remove all tokens with the name.
    #[arg(long)]
    all: bool,
}

impl Selection {
    /// Returns the hashes of the tokens to remove.
    fn hashes(&self, file: &TokenFile, name: &str) -> anyhow::Result<Vec<String>> {
        let named = file.tokens.iter().filter(|entry| entry.name.trim() == name.trim());
        let mut hashes: Vec<_> = named.map(|entry| entry.sha256.to_ascii_lowercase()).collect();
        ensure!(!hashes.is_empty(), "no token has this name; see `quartet token list`");
        let ids: Vec<_> = hashes.iter().map(|hash| format!("{hash:.12}")).collect();
        let ids = ids.join(", ");
        if let Some(id) = &self.id {
            hashes.retain(|hash| hash.starts_with(&id.trim().to_ascii_lowercase()));
            ensure!(hashes.len() == 1, "--id must match exactly one of {ids}");
        } else if self.keep_newest {
            let newest = hashes.pop();
            hashes.retain(|hash| Some(hash) != newest.as_ref());
        } else if hashes.len() > 1 && !self.all {
            bail!(
                "several tokens have this name; pass --keep-newest, --all, or --id with one of \
                 {ids} (oldest first)"
            );
        }
        Ok(hashes)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct RateLimitArgs {
    /// Requests per second that each node serves for the token, or `unlimited`. Default: that of
    /// `[rate_limits.default]` in the token file, or unlimited.
    #[arg(long, value_name = "N")]
    requests_per_second: Option<Rate>,
    /// Request and response bytes per second that each node serves for the token, or `unlimited`.
    /// Default: that of `[rate_limits.default]` in the token file, or unlimited.
    #[arg(long, value_name = "N")]
    bytes_per_second: Option<Rate>,
    /// Seconds for which an unused rate accumulates. Default: that of `[rate_limits.default]` in
    /// the token file, or 1.
    #[arg(long, value_name = "N")]
    burst_seconds: Option<NonZeroU16>,
}

fn role(text: &str) -> Result<TokenRole, String> {
    let parsed = TokenRole::ALL.iter().copied().find(|role| role.as_str() == text);
    parsed.ok_or_else(|| "expected observe, read, write, consume, admin or archive".to_owned())
}

pub(crate) fn run(command: TokenCommand, output: Output) -> anyhow::Result<()> {
    match command {
        TokenCommand::New { name, roles, prefixes, days, rate_limit, file } => {
            ensure!(prefixes.iter().all(|prefix| !prefix.is_empty()), "--prefix must not be empty");
            ensure!(
                prefixes.is_empty() || !roles.contains(&TokenRole::Archive),
                "the role archive covers all names; omit --prefix"
            );
            let expiry = days.map(|days| OffsetDateTime::now_utc() + Duration::days(days.into()));
            let expires =
                expiry.and_then(|expiry| expiry.replace_nanosecond(0).ok()?.format(&Rfc3339).ok());
            let token = token_secret::generate();
            let mut entry = TokenEntry::default();
            entry.name = name;
            entry.roles = roles;
            entry.prefixes = prefixes;
            entry.expires = expires;
            entry.requests_per_second = rate_limit.requests_per_second;
            entry.bytes_per_second = rate_limit.bytes_per_second;
            entry.burst_seconds = rate_limit.burst_seconds;
            for path in file.paths()? {
                add(&path, entry.clone(), &token)?;
            }
            say!("{token}");
            if let Err(error) = crate::stdout::ensure_written() {
                remove_hashes(&file, &[token_secret::hash(&token)])?;
                return Err(error.context("the token was not created"));
            }
            let path = file.label();
            note!(
                "added its hash to {path}; store the token now, because it cannot be shown again"
            );
            file.note_distribution();
        }
        TokenCommand::AddScram { file } => {
            let mut input = String::new();
            std::io::stdin().read_line(&mut input).context("cannot read the token")?;
            for path in file.paths()? {
                let name = add_scram_keys(&path, input.trim_start_matches('\u{feff}').trim())?;
                note!("added the SCRAM keys of the user `{name}` to {}", path.display());
            }
        }
        TokenCommand::Rm { name, selection, file } => remove(&file, &name, &selection)
            .with_context(|| format!("cannot remove `{name}` from {}", file.label()))?,
        TokenCommand::List { file } => list(&file.merged()?, output)?,
    }
    Ok(())
}

/// Appends the entry and the SCRAM keys of a new token.
fn add(path: &Path, entry: TokenEntry, token: &str) -> anyhow::Result<()> {
    if path.exists() {
        // Do not append to a file that the services would reject.
        read(path)?;
    }
    append(path, &token_text::entry(entry, token)?)
}

fn remove(file: &File, name: &str, selection: &Selection) -> anyhow::Result<()> {
    let hashes = selection.hashes(&file.merged()?, name)?;
    remove_hashes(file, &hashes)?;
    note!("removed {} named `{name}` from {}", count(hashes.len() as u64, "token"), file.label());
    file.note_distribution();
    if file.merged()?.tokens.is_empty() {
        note!("warning: no token is left, and authentication stays on; run `quartet token new`");
    }
    Ok(())
}

fn remove_hashes(file: &File, hashes: &[String]) -> anyhow::Result<()> {
    for path in file.paths()? {
        let _lock = atomic_file::lock(&path);
        let text = token_text::remove(&atomic_file::read(&path)?, hashes)?;
        atomic_file::write(&path, &text, atomic_file::PRIVATE)?;
    }
    Ok(())
}

/// Appends the SCRAM keys of a token that the file lists, and returns its name.
fn add_scram_keys(path: &Path, token: &str) -> anyhow::Result<String> {
    ensure!(!token.is_empty(), "no token was given; pass it on standard input");
    let hash = token_secret::hash(token);
    let mut entries = read(path)?.tokens.into_iter();
    let entry = entries.find(|entry| entry.sha256.eq_ignore_ascii_case(&hash));
    let entry = entry.with_context(|| format!("{} does not list this token", path.display()))?;
    append(path, &token_secret::scram_lines(&entry.name, token))?;
    Ok(entry.name)
}

/// Appends text, so that everything else in the file stays as it is.
fn append(path: &Path, text: &str) -> anyhow::Result<()> {
    let _lock = atomic_file::lock(path);
    // UTF-8 cannot be appended to UTF-16.
    if std::fs::read(path).is_ok_and(|bytes| std::str::from_utf8(&bytes).is_err()) {
        atomic_file::write(path, &atomic_file::read(path)?, atomic_file::PRIVATE)?;
    }
    let mut open = OpenOptions::new();
    let file = open.create(true).append(true).mode(0o600).open(path);
    let mut file = file.with_context(|| format!("cannot write {}", path.display()))?;
    let length = file.metadata()?.len();
    let separator = if length == 0 { "" } else { "\n" };
    // A single write, so that a service that reloads the file never sees a partial entry.
    let written = file.write_all(format!("{separator}{text}").as_bytes());
    if written.is_err() {
        // On a full disk, a part of the entry would make the whole file invalid.
        file.set_len(length)?;
    }
    let synced = written.and_then(|()| file.sync_all());
    synced.with_context(|| format!("cannot write {}", path.display()))
}

fn read(path: &Path) -> anyhow::Result<TokenFile> {
    let text = atomic_file::read(path)?;
    toml::from_str(&text).with_context(|| format!("{} is not a valid token file", path.display()))
}

fn list(file: &TokenFile, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output.json(&file.tokens);
    }
    let mut limits = file.token_rate_limits();
    for limit in limits.values_mut() {
        *limit = limit.or(file.rate_limits.default);
    }
    let has_limits = limits.values().any(|limit| limit.is_limited());
    let mut table = if has_limits {
        Table::new(["NAME", "ROLES", "PREFIXES", "EXPIRES", "REQUESTS/S", "BYTES/S"])
    } else {
        Table::new(["NAME", "ROLES", "PREFIXES", "EXPIRES"])
    };
    for token in &file.tokens {
        let roles: Vec<_> = token.roles.iter().map(|role| role.as_str()).collect();
        let prefixes =
            if token.prefixes.is_empty() { "(all)".to_owned() } else { token.prefixes.join(" ") };
        let expires = token.expires.clone().unwrap_or_else(|| "never".to_owned());
        let name = token.name.clone();
        if has_limits {
            let RateLimit { requests_per_second, bytes_per_second, .. } = limits[name.as_str()];
            let requests = requests_per_second.unwrap_or(Rate::UNLIMITED).to_string();
            let bytes = bytes_per_second.unwrap_or(Rate::UNLIMITED).to_string();
            table.row([name, roles.join(" "), prefixes, expires, requests, bytes]);
        } else {
            table.row([name, roles.join(" "), prefixes, expires]);
        }
    }
    table.print();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_file_stays_readable_after_append() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.toml");
        std::fs::write(&path, b"\xFF\xFE#\0a\0").unwrap();
        append(&path, "#b").unwrap();
        assert_eq!(atomic_file::read(&path).unwrap(), "#a\n#b");
    }

    #[test]
    fn shared_name_needs_selection() {
        let entry =
            |hash| format!("[[token]]\nname = 'app'\nsha256 = '{hash}'\nroles = ['read']\n");
        let file: TokenFile = toml::from_str(&["a1", "a2", "b3"].map(entry).concat()).unwrap();
        let select = |selection: Selection| selection.hashes(&file, "app");
        let by_id =
            |id: &str| select(Selection { id: Some(id.to_owned()), ..Selection::default() });
        assert!(select(Selection::default()).unwrap_err().to_string().contains("a1, a2, b3"));
        assert!(by_id("a").is_err());
        assert_eq!(by_id("A2").unwrap(), ["a2"]);
        let older = select(Selection { keep_newest: true, ..Selection::default() });
        assert_eq!(older.unwrap(), ["a1", "a2"]);
        assert_eq!(select(Selection { all: true, ..Selection::default() }).unwrap().len(), 3);
        assert!(Selection::default().hashes(&file, "other").is_err());
    }

    #[test]
    fn adding_token_preserves_existing_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.toml");
        let entry = |name: &str, expires: Option<&str>| {
            let mut entry = TokenEntry::default();
            entry.name = name.to_owned();
            entry.sha256 = "0".repeat(64);
            entry.roles = vec![TokenRole::Read, TokenRole::Consume];
            entry.expires = expires.map(str::to_owned);
            entry
        };
        add(&path, entry("first", None), "qt_a").unwrap();
        let commented = format!("# comment\n{}", std::fs::read_to_string(&path).unwrap());
        std::fs::write(&path, &commented).unwrap();
        add(&path, entry("second", Some("2027-01-01T00:00:00Z")), "qt_b").unwrap();
        assert!(std::fs::read_to_string(&path).unwrap().starts_with(&commented));
        let names = read(&path).unwrap().tokens.into_iter().map(|token| token.name);
        assert_eq!(names.collect::<Vec<_>>(), ["first", "second"]);
        std::fs::write(&path, "token = 1").unwrap();
        let error = add(&path, entry("third", None), "qt_c").unwrap_err();
        assert!(error.to_string().contains("not a valid token file"), "{error}");
    }

    #[test]
    fn file_with_added_scram_keys_keeps_released_format() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.toml");
        let hash = token_secret::hash("qt_a");
        let entry = format!("[[token]]\nname = 'app'\nsha256 = '{hash}'\nroles = ['read']");
        std::fs::write(&path, entry).unwrap();
        let error = add_scram_keys(&path, "qt_b").unwrap_err();
        assert!(error.to_string().contains("does not list this token"), "{error}");
        assert_eq!(add_scram_keys(&path, "qt_a").unwrap(), "app");
        let text = std::fs::read_to_string(&path).unwrap();
        let hashes = text.lines().filter_map(scram::KeyLine::parse).map(|line| line.token_hash);
        assert_eq!(hashes.collect::<Vec<_>>(), [hash.as_str(); 2]);
        let released: api::auth::TokenFile = toml::from_str(&text).unwrap();
        assert_eq!(released.tokens.len(), 1);
    }
}
