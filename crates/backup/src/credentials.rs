//! The token and the certificates of the program, which follow their files.

use std::sync::{Arc, LazyLock};

use cli::companion::SharedArgs;
use client::Url;
use client::credentials::{FileWatcher, TokenFile};
use client::http::{Client, Config};
use tokio::sync::watch;

/// The watched files of the process.
pub(crate) static FILES: LazyLock<FileWatcher> =
    LazyLock::new(|| FileWatcher::new(client::app::metrics()));

/// Reloads [`FILES`] while `command` runs.
pub(crate) async fn reloading<T>(command: impl Future<Output = T>) -> T {
    let (_sender, requests) = watch::channel(());
    tokio::select! {
        result = command => result,
        () = FILES.clone().run(requests) => unreachable!("the sender is alive"),
    }
}

/// Creates clients of the archived service.
#[derive(Clone)]
pub(crate) struct ClientFactory {
    config: Config,
    token: Option<Arc<TokenFile>>,
}

impl ClientFactory {
    pub(crate) fn new(shared: &SharedArgs) -> anyhow::Result<Self> {
        let mut config = shared.client_config()?;
        // A listing of live keys can have the largest Redis string.
        config.max_reply_bytes = archive::partial::MAX_ITEM_BYTES;
        FILES.watch_tls("--ca-file", &config.trust);
        FILES.watch_client_certificate("--cert-file", &config.trust);
        let token = shared.open_token_file()?;
        if let Some(token) = &token {
            FILES.watch("--token-file", token);
        }
        Ok(Self { config, token })
    }

    /// Returns a client that sends no token.
    pub(crate) fn anonymous_client(&self, url: Url) -> Result<Client, client::Error> {
        let mut config = self.config.clone();
        config.authorization = None;
        Client::new(config, [url])
    }

    pub(crate) fn client(&self, url: Url) -> Result<Client, client::Error> {
        let client = Client::new(self.config.clone(), [url])?;
        if let Some(token) = &self.token {
            client.set_token_file(token);
        }
        Ok(client)
    }
}
