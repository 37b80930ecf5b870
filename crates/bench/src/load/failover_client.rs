//! A client as people write them, for what is measured while nodes die.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use tokio::time::{Instant, sleep, timeout};

use super::{Answer, Connection, Target};

/// Between a failure and the next attempt.
const PAUSE: Duration = Duration::from_millis(2);

/// It stays with a node until that one fails it.
pub(crate) struct Client<'a> {
    targets: &'a [Target],
    current: usize,
    open: Option<Connection>,
    /// How long it waits before it asks another node. Adds to what is measured, for all alike.
    patience: Duration,
}

impl<'a> Client<'a> {
    pub(crate) fn new(targets: &'a [Target], patience: Duration) -> Self {
        Self { targets, current: 0, open: None, patience }
    }

    /// When the attempt that succeeded was made, and its answer.
    pub(crate) async fn until_answered(&mut self, request: &Request<Bytes>) -> (Instant, Answer) {
        loop {
            let sent = Instant::now();
            if let Some(answer) = self.ask(request).await {
                return (sent, answer);
            }
        }
    }

    /// `None`: it failed, or nobody knows. The next call goes to the next node.
    pub(crate) async fn ask(&mut self, request: &Request<Bytes>) -> Option<Answer> {
        let exchange = async {
            let target = &self.targets[self.current];
            let connection = match &mut self.open {
                Some(connection) => connection,
                closed => closed.insert(Connection::open(target).await?),
            };
            connection.send(request.clone()).await
        };
        if let Ok(Ok(answer)) = timeout(self.patience, exchange).await
            && answer.status.is_success()
        {
            return Some(answer);
        }
        self.open = None;
        self.current = (self.current + 1) % self.targets.len();
        sleep(PAUSE).await;
        None
    }
}
