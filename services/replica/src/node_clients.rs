//! HTTP clients for the nodes of a group, whose members and addresses change at run time.

use std::collections::BTreeMap;

use client::http::{Client, Config};
use mutex::Mutex;

/// A cache of clients by URL.
pub(crate) struct NodeClients {
    config: Config,
    clients: Mutex<BTreeMap<String, Client>>,
}

/// Number of clients at which the cache starts again, to drop those of former members.
const MAX_CLIENTS: usize = 64;

impl NodeClients {
    pub(crate) fn new(config: Config) -> Self {
        Self { config, clients: Mutex::default() }
    }

    /// Returns the client for `url`, or `None` if the URL is invalid. Those of members are validated.
    pub(crate) fn get(&self, url: &str) -> Option<Client> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(url) {
            return Some(client.clone());
        }
        let base: client::Url = url.parse().ok()?;
        let client = Client::new(self.config.clone(), [base]).ok()?;
        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(url.to_owned(), client.clone());
        Some(client)
    }
}
