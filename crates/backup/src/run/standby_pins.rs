//! Renews the archive's log pin on the members of a coordinator that the archiver is not reading from.
//!
//! A coordinator pins its log only on the member that serves a request. Without these renewals, the member
//! that the archiver has left would keep its whole log until the pin expires, and the others could lack
//! the next entries at a failover.

use std::time::Duration;

use bytes::Bytes;
use client::Url;
use client::http::Method;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::credentials::ClientFactory;

/// The interval between renewals, which is also their timeout.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct StandbyPins {
    renewed: Option<Instant>,
    requests: JoinSet<()>,
}

impl StandbyPins {
    /// Repeats a request for changes at each of `urls` in the background, if that is due.
    #[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
    pub(super) fn renew<'a>(
        &mut self,
        clients: &ClientFactory,
        urls: impl Iterator<Item = &'a Url>,
        request: &Bytes,
    ) {
        if self.renewed.is_some_and(|renewed| renewed.elapsed() < INTERVAL) {
            return;
        }
        self.renewed = Some(Instant::now());
        self.requests = JoinSet::new();
        for url in urls {
            let url = url.clone();
            let clients = clients.clone();
            let request = request.clone();
            self.requests.spawn(async move {
                if let Err(error) = send(clients, url.clone(), request).await {
                    tracing::debug!(%url, %error, "cannot renew the log pin of a standby member");
                }
            });
        }
    }
}

/// The member has moved its pin before it responds, so the body of the response is not read.
async fn send(clients: ClientFactory, url: Url, request: Bytes) -> Result<(), client::Error> {
    let client = clients.client(url)?;
    let call = client.call(Method::POST, archive::CHANGES_ROUTE).body(archive::MEDIA_TYPE, request);
    call.accept(archive::MEDIA_TYPE).timeout(INTERVAL).stream().await.map(drop)
}
