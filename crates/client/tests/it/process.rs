//! Adapter from a server process to the clients under test.

use client::Url;
use client::http::{Client, Config};
use testkit::Relay;

/// A running Quartet service.
pub(crate) struct Service(pub(crate) testkit::Server);

impl Service {
    /// Starts the service and waits until it is ready.
    pub(crate) async fn start(name: &str, environment: &[(&str, String)]) -> Self {
        Self(testkit::Server::service(name, environment).await.expect("the service is built"))
    }

    pub(crate) fn url(&self) -> Url {
        self.0.url().parse().unwrap()
    }

    /// Returns a relay to the service, and a client that connects through it.
    pub(crate) async fn relayed(&self) -> (Relay, Client) {
        let relay = Relay::start(Some(&self.0.url())).await;
        let client = Client::new(Config::default(), [relay.url.parse().unwrap()]).unwrap();
        (relay, client)
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(Config::default(), [self.url()]).unwrap()
    }
}
