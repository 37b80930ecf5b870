//! A client that fails over between nodes, for scenarios that kill servers.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Connection, Endpoint, Response};

/// Delay between a failure and the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// Uses one node until a request fails or times out, then moves to the next, as a typical
/// application client does.
pub(crate) struct FailoverClient<'a> {
    endpoints: &'a [Endpoint],
    current: usize,
    open: Option<Connection>,
    /// Timeout of one attempt. It adds to the measured outage, equally for all systems.
    attempt_timeout: Duration,
}

impl<'a> FailoverClient<'a> {
    pub(crate) fn new(endpoints: &'a [Endpoint], attempt_timeout: Duration) -> Self {
        Self { endpoints, current: 0, open: None, attempt_timeout }
    }

    /// Retries until an attempt succeeds. Returns that attempt's send time and its response.
    pub(crate) async fn send_until_success(
        &mut self,
        request: &Request<Bytes>,
    ) -> (Instant, Response) {
        loop {
            let sent = Instant::now();
            if let Some(response) = self.try_send(request).await {
                return (sent, response);
            }
        }
    }

    /// Makes one attempt. Returns `None` if it failed or its outcome is unknown; the next attempt
    /// then goes to the next node.
    pub(crate) async fn try_send(&mut self, request: &Request<Bytes>) -> Option<Response> {
        let exchange = async {
            let endpoint = &self.endpoints[self.current];
            let connection = match &mut self.open {
                Some(connection) => connection,
                closed => closed.insert(Connection::open(endpoint).await?),
            };
            connection.send(request.clone()).await
        };
        if let Ok(Ok(response)) = timeout(self.attempt_timeout, exchange).await
            && response.status.is_success()
        {
            return Some(response);
        }
        self.open = None;
        self.current = (self.current + 1) % self.endpoints.len();
        sleep(RETRY_DELAY).await;
        None
    }
}
