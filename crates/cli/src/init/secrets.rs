//! The generated tokens with their rights, and the sealing key of the gateways.

use std::collections::BTreeMap;

use anyhow::bail;
use api::auth::latest::{TokenEntry, TokenFile, TokenRole};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::cluster::Service;
use crate::{token_secret, token_text};

/// The only generated token that stays off the hosts.
pub(super) const ADMIN: &str = "admin";
const SERVICES: &str = "services";
const GATEWAY: &str = "gateway";
const ARCHIVE: &str = "archive";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Secrets {
    pub(super) sealing_key: String,
    /// The tokens by name. Each is stored as `NAME.token`.
    pub(super) tokens: BTreeMap<String, String>,
}

impl Secrets {
    pub(super) fn generate(services: &[Service]) -> Self {
        let mut names = vec![ADMIN];
        if services.contains(&Service::Coordinator) {
            names.push(SERVICES);
        }
        if services.contains(&Service::Gateway) {
            names.push(GATEWAY);
        }
        if services.iter().any(|service| *service != Service::Gateway) {
            names.push(ARCHIVE);
        }
        let tokens = names.into_iter().map(|name| (name.to_owned(), token_secret::generate()));
        let sealing_key = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        Self { sealing_key, tokens: tokens.collect() }
    }

    pub(super) fn admin_token(&self) -> &str {
        self.tokens.get(ADMIN).map_or("", String::as_str)
    }

    pub(super) fn hashes(&self) -> Vec<String> {
        self.tokens.values().map(|token| token_secret::hash(token)).collect()
    }

    /// Appends the tokens that a token file lacks. Each inherits the rights of its predecessor.
    pub(super) fn add_to(&self, text: &str, previous: &Self) -> anyhow::Result<String> {
        let file: TokenFile = toml::from_str(text)?;
        let listed = |token: &String| {
            let hash = token_secret::hash(token);
            file.tokens.iter().find(|entry| entry.sha256.eq_ignore_ascii_case(&hash)).cloned()
        };
        let mut text = text.to_owned();
        for (name, token) in &self.tokens {
            if listed(token).is_some() {
                continue;
            }
            let mut entry = match previous.tokens.get(name).and_then(listed) {
                Some(predecessor) => predecessor,
                None => default_entry(name)?,
            };
            entry.expires = None;
            text.push('\n');
            text.push_str(&token_text::entry(entry, token)?);
        }
        Ok(text)
    }
}

fn default_entry(name: &str) -> anyhow::Result<TokenEntry> {
    let (roles, prefix) = match name {
        ADMIN => (vec![TokenRole::Admin], None),
        SERVICES => (vec![TokenRole::Read, TokenRole::Write], Some("quartet/")),
        // The gateway creates the queues of asynchronous calls, which needs `admin`.
        GATEWAY => (vec![TokenRole::Admin], Some("quartet.rpc")),
        ARCHIVE => (vec![TokenRole::Archive], None),
        _ => bail!("the record of the cluster has the unknown token {name:?}"),
    };
    let mut entry = TokenEntry::default();
    entry.name = name.to_owned();
    entry.roles = roles;
    entry.prefixes = prefix.into_iter().map(str::to_owned).collect();
    Ok(entry)
}
