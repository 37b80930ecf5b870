//! Resolves the host name of a server for new connections.
//!
//! A lookup has no timeout of its own, because the system resolver may need many seconds to reach its
//! next name server. Concurrent connections share one lookup, and use the last known addresses while it
//! is slow.
//!
//! A lookup continues when its caller is cancelled. It is not a task of the node, because it cannot be
//! interrupted and would delay the shutdown.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use mutex::Mutex;
use tokio::time::Instant;

/// Age of a lookup at which connections stop waiting for it, if any address is known.
const SLOW_LOOKUP: Duration = Duration::from_millis(200);

type Addresses = Arc<[SocketAddr]>;
type Found = Result<Addresses, Arc<io::Error>>;

/// The lookups of one name.
#[derive(Debug, Default)]
pub struct Resolver(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: Option<Addresses>,
    latest: Option<Lookup>,
}

/// A lookup that several connections can await.
#[derive(Clone, Debug)]
struct Lookup {
    result: Shared<BoxFuture<'static, Found>>,
    /// The time at which the lookup counts as slow.
    slow_at: Instant,
}

impl Resolver {
    /// Returns the addresses of `host:port`, in the order in which to try them. If the call is cancelled,
    /// the next one continues its lookup, so every call must pass the same `authority`.
    ///
    /// # Errors
    ///
    /// Fails if the lookup does.
    pub async fn resolve(&self, authority: &str) -> io::Result<Arc<[SocketAddr]>> {
        if let Ok(address) = authority.parse::<SocketAddr>() {
            return Ok([address].into());
        }
        let authority = authority.to_owned();
        let lookup = async move { Ok(runtime::net::lookup_host(&authority).await?.into()) };
        let found = self.resolve_with(lookup.boxed()).await;
        found.map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    /// Runs `lookup`, unless an earlier one is still running.
    async fn resolve_with(&self, lookup: BoxFuture<'static, Found>) -> Found {
        let (running, known) = {
            let mut state = self.0.lock();
            let finished =
                state.latest.as_ref().and_then(|latest| latest.result.clone().now_or_never());
            if let Some(found) = finished {
                // After a failed lookup, the earlier addresses stay in use.
                if let Ok(addresses) = found {
                    state.known = Some(addresses);
                }
                state.latest = None;
            }
            let start =
                || Lookup { result: lookup.shared(), slow_at: Instant::now() + SLOW_LOOKUP };
            let running = state.latest.get_or_insert_with(start).clone();
            (running, state.known.clone())
        };
        match known {
            Some(known) => {
                tokio::time::timeout_at(running.slow_at, running.result).await.unwrap_or(Ok(known))
            }
            None => running.result.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the port that a connection would use, given a lookup that finds `port` after `seconds`.
    async fn port(resolver: &Resolver, seconds: u64, port: u16) -> u16 {
        let lookup = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok([SocketAddr::from(([127, 0, 0, 1], port))].into())
        };
        resolver.resolve_with(lookup.boxed()).await.unwrap()[0].port()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_delays_only_first_connection() {
        let resolver = Resolver::default();
        assert_eq!(port(&resolver, 10, 1).await, 1);
        assert_eq!(port(&resolver, 10, 2).await, 1);
        assert_eq!(port(&resolver, 0, 3).await, 1, "the second lookup is still running");
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(port(&resolver, 10, 4).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn quick_failure_is_reported_and_not_remembered() {
        let resolver = Resolver::default();
        assert_eq!(port(&resolver, 0, 1).await, 1);
        let missing = async { Err(Arc::new(io::ErrorKind::NotFound.into())) };
        assert!(resolver.resolve_with(missing.boxed()).await.is_err());
        assert_eq!(port(&resolver, 0, 2).await, 2);
    }
}
