//! Transfers the large replies of many concurrent peer calls a few at a time.
//!
//! Each call has its own HTTP/1.1 connection. If one message completed hundreds of long polls, the caller
//! would receive all copies at once, and each connection would keep a large read buffer. A caller with
//! many calls in flight therefore sends [`HEADER`]. The peer then responds with a [`Ticket`] in place of a
//! large reply, and the caller fetches the reply over separate connections. Older releases ignore the header.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::budget::Charge;
use chassis::payload::Parts;
use client::http::Client;
use http::Method;
use mutex::Mutex;
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::peer_probe::PeerProbe;
use super::wire;
use crate::memory::CopyWindow;

/// The path from which a caller fetches a reply.
pub(crate) const PATH: &str = "/peer/v1/broker/reply";
/// The request header that allows a ticket.
pub(crate) const HEADER: &str = "x-quartet-deferred-reply";
/// The number of concurrent calls to one peer that get their replies without a second round trip.
const DIRECT_CALLS: usize = 4;
/// The size from which a reply with a shared payload is deferred.
const MIN_BYTES: usize = 64 << 10;
/// The time for which a reply waits for its caller while no older reply is fetched.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which the transfer of a reply may stall.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a ticket. A reply is a `Result`, which starts with 0 or 1.
const TICKET_TAG: u8 = 0xff;

/// Identifies a deferred reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// Random, so that a ticket of an earlier process matches no reply.
    id: u128,
    bytes: u64,
}

impl Ticket {
    pub(crate) fn encode(self) -> Vec<u8> {
        wire::encode_reply(&(TICKET_TAG, self)).into_contiguous()
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        wire::decode(body.strip_prefix(&[TICKET_TAG])?)
    }
}

/// The replies that wait for their callers.
#[derive(Debug, Default)]
pub(crate) struct DeferredReplies(Mutex<HashMap<Ticket, DeferredReply>>);

#[derive(Debug)]
struct DeferredReply {
    parts: Vec<Bytes>,
    since: Instant,
    deadline: Instant,
    _charge: Charge,
}

impl DeferredReplies {
    /// Keeps a large reply. Returns it instead if it is small or exceeds the memory budget.
    pub(crate) fn defer(&self, reply: Parts) -> Result<Ticket, Parts> {
        if reply.len() < MIN_BYTES || !reply.has_payloads() {
            return Err(reply);
        }
        let ticket = Ticket { id: rand::random(), bytes: reply.len() as u64 };
        let parts = reply.finish();
        let mut charge = Charge::current();
        for part in &parts {
            charge.share(part);
        }
        if !charge.try_overdraw(ticket.bytes) {
            return Err(Parts::from_iter(parts));
        }
        let since = Instant::now();
        let reply = DeferredReply { parts, since, deadline: since + TIMEOUT, _charge: charge };
        self.0.lock().insert(ticket, reply);
        Ok(ticket)
    }

    pub(crate) fn take(&self, ticket: Ticket) -> Option<Parts> {
        let mut replies = self.0.lock();
        let reply = replies.remove(&ticket)?;
        // A caller fetches in FIFO order, so on a slow link the later replies are still wanted.
        let deadline = Instant::now() + TIMEOUT;
        for later in replies.values_mut().filter(|other| other.since >= reply.since) {
            later.deadline = deadline;
        }
        Some(Parts::from_iter(reply.parts))
    }

    /// Drops the replies that their callers have abandoned.
    pub(crate) fn expire(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, reply| reply.deadline > now);
    }
}

/// Fetches the deferred replies of one peer.
#[derive(Debug)]
pub(super) struct ReplyFetcher {
    /// It has its own connection pool.
    client: Client,
    window: CopyWindow,
    /// Each call in flight holds a clone.
    calls: Arc<()>,
}

impl ReplyFetcher {
    pub(super) fn new(client: Client) -> Self {
        Self { client, window: CopyWindow::for_transfers(), calls: Arc::default() }
    }

    /// Counts a call until the result is dropped.
    pub(super) fn count_call(&self) -> Arc<()> {
        self.calls.clone()
    }

    /// Returns true if an idempotent call should accept a ticket.
    pub(super) fn is_busy(&self) -> bool {
        Arc::strong_count(&self.calls) - 1 > DIRECT_CALLS
    }

    /// Returns the reply for a ticket. A failure is the same as a lost reply.
    pub(super) async fn fetch(&self, ticket: Ticket, probe: &PeerProbe) -> Result<Bytes, String> {
        let start = async {
            let permit = self.window.admit(ticket.bytes).await;
            let call = self.client.call(Method::POST, PATH).body(wire::MEDIA_TYPE, ticket.encode());
            (permit, call.timeout(IDLE_TIMEOUT).repeat(Repeat::Unsafe).stream().await)
        };
        let (permit, response) = tokio::select! {
            started = start => started,
            () = probe.unresponsive() => return Err("the broker does not respond".to_owned()),
        };
        let mut response = response.map_err(|error| error.to_string())?.idle_timeout(IDLE_TIMEOUT);
        let max_len = wire::MAX_BYTES.min(ticket.bytes as usize);
        let mut reply = Vec::with_capacity(max_len);
        while let Some(chunk) = response.chunk().await.map_err(|error| error.to_string())? {
            if reply.len() + chunk.len() > max_len {
                return Err("the reply exceeds the size limit".to_owned());
            }
            reply.extend_from_slice(&chunk);
        }
        permit.succeed();
        Ok(reply.into())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reply_waits_while_older_ones_are_fetched_and_abandoned_one_expires() {
        let replies = DeferredReplies::default();
        let defer = || replies.defer(Parts::from_iter([Bytes::from(vec![0; MIN_BYTES])])).unwrap();
        let abandoned = defer();
        sleep(Duration::from_millis(1)).await;
        for ticket in [defer(), defer(), defer(), defer()] {
            sleep(TIMEOUT * 2 / 3).await;
            replies.expire();
            assert!(replies.take(ticket).is_some());
        }
        assert!(replies.take(abandoned).is_none());
    }
}
