//! The bearer tokens of a described cluster.
//!
//! `DIR/config/<name>.token` holds each secret, so that it stays valid when the cluster is started
//! again. The nodes read the hashes and SCRAM keys from `DIR/config/tokens.auth`.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use api::auth::latest::{TokenEntry, TokenFile, TokenRole};

use super::description::{SERVICES_TOKEN, TokenGrant};
use crate::cluster::{Cluster, process};
use crate::token_secret;

pub(super) struct Tokens {
    directory: PathBuf,
    secrets: BTreeMap<String, String>,
    entries: TokenFile,
}

impl Tokens {
    /// Reads or generates the secrets, but writes nothing. Without grants, there are no tokens.
    pub(super) fn new(
        cluster: &Cluster,
        grants: &BTreeMap<String, TokenGrant>,
    ) -> anyhow::Result<Self> {
        let mut tokens = Self {
            directory: cluster.data.join("config"),
            secrets: BTreeMap::new(),
            entries: TokenFile::default(),
        };
        for (name, grant) in grants {
            tokens.add(name, grant)?;
        }
        if !grants.is_empty() {
            let admin = TokenGrant { roles: vec![TokenRole::Admin], prefixes: Vec::new() };
            tokens.add(SERVICES_TOKEN, &admin)?;
        }
        Ok(tokens)
    }

    fn add(&mut self, name: &str, grant: &TokenGrant) -> anyhow::Result<()> {
        let path = self.secret_file(name);
        let secret = match fs::read_to_string(&path) {
            Ok(text) if !text.trim().is_empty() => text.trim().to_owned(),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                bail!("cannot read {}: {error}", path.display())
            }
            _ => token_secret::generate(),
        };
        let mut entry = TokenEntry::default();
        entry.name = name.to_owned();
        entry.sha256 = token_secret::hash(&secret);
        entry.roles.clone_from(&grant.roles);
        entry.prefixes.clone_from(&grant.prefixes);
        self.entries.tokens.push(entry);
        self.secrets.insert(name.to_owned(), secret);
        Ok(())
    }

    /// The secret of each token, by name.
    pub(super) const fn secrets(&self) -> &BTreeMap<String, String> {
        &self.secrets
    }

    pub(super) fn secret_file(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.token"))
    }

    /// The value of `auth.tokens_file`. Its extension differs from that of a node's configuration.
    pub(super) fn hashes_file(&self) -> PathBuf {
        self.directory.join("tokens.auth")
    }

    pub(super) fn save(&self) -> anyhow::Result<()> {
        if self.secrets.is_empty() {
            return Ok(());
        }
        for (name, secret) in &self.secrets {
            let path = self.secret_file(name);
            write_private(&path, secret)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        let mut text = toml::to_string(&self.entries)?;
        for (name, secret) in &self.secrets {
            text.push_str(&token_secret::scram_lines(name, secret));
        }
        process::replace(&self.hashes_file(), &text)
    }
}

/// Does not truncate the file, because a running node may be reading the same secret from it.
fn write_private(path: &Path, secret: &str) -> std::io::Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    let line = format!("{secret}\n");
    file.write_all(line.as_bytes())?;
    file.set_len(line.len() as u64)
}
