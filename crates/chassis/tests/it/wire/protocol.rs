//! A protocol of text lines that uses every ability of the connection layer.
//!
//! | Request | Reply |
//! | --- | --- |
//! | `ECHO TEXT` | `TEXT` |
//! | `FILL LEN` | a line of `LEN` bytes |
//! | `UPLOAD LEN`, then `LEN` bytes | `STORED` |
//! | `DEFER TEXT` | `TEXT`, deferred until the test adds a permit |
//! | `POP` | `ITEM`, blocking until the test adds a permit |
//! | `WAIT` | `DONE`, after the handler itself has waited for a permit |
//! | `SUB`, `PUB TEXT` | `SUBSCRIBED`; none, but each subscriber gets `MSG TEXT` |
//! | `HEARTBEAT MILLIS` | `BEAT` every 10 ms, and an idle timeout of `MILLIS` |
//! | `AUTH TOKEN` | `WELCOME` |
//! | `STARTTLS` | `READY`, and then the handshake |
//! | `SECURE` | `true` after a handshake |

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chassis::Caller;
use chassis::auth::TokenVerifier;
use chassis::wire::{Client, CloseReason, Input, Protocol, Pusher, Reply};
use tokio::sync::Semaphore;
use tokio::time::Interval;

/// Maximum bytes of messages that wait for one subscriber.
const MAX_PUSHED_BYTES: usize = 1 << 20;

/// The state that the connections share with each other and with the test.
pub(super) struct Shared {
    pub(super) tokens: Option<TokenVerifier>,
    /// The server starts TLS right after its greeting, as NATS does.
    pub(super) starts_tls_after_greeting: bool,
    pub(super) permits: Semaphore,
    /// The requests that are waiting for a permit.
    pub(super) waiters: AtomicUsize,
    pub(super) subscribers: Mutex<Vec<Pusher>>,
    /// Every request that was handled, in order.
    pub(super) handled: Mutex<Vec<String>>,
}

impl Shared {
    async fn take_permit(&self) {
        struct Waiter<'a>(&'a AtomicUsize);

        impl Drop for Waiter<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, SeqCst);
            }
        }

        self.waiters.fetch_add(1, SeqCst);
        let _waiter = Waiter(&self.waiters);
        self.permits.acquire().await.unwrap().forget();
    }

    /// Sends a message to every subscriber, and forgets those whose connection is closing.
    pub(super) fn publish(&self, text: &str) {
        let message = Bytes::from(format!("MSG {text}\n"));
        self.subscribers.lock().unwrap().retain(|subscriber| subscriber.push(message.clone()));
    }
}

pub(super) struct Lines {
    shared: Arc<Shared>,
    caller: Option<Caller>,
    pusher: Pusher,
    must_start_tls: bool,
    is_secured: bool,
    heartbeat: Option<Interval>,
    idle_timeout: Option<Duration>,
}

fn line(text: &str) -> Reply {
    Reply::bytes(format!("{text}\n"))
}

impl Lines {
    pub(super) fn new(shared: &Arc<Shared>, client: &mut Client) -> Self {
        let is_admitted = shared.tokens.is_none() && !client.must_start_tls;
        Self {
            shared: Arc::clone(shared),
            caller: is_admitted.then(Caller::default),
            pusher: client.pusher(MAX_PUSHED_BYTES),
            must_start_tls: client.must_start_tls,
            is_secured: false,
            heartbeat: None,
            idle_timeout: None,
        }
    }

    fn reply_after_permit(&self, text: &str) -> impl Future<Output = Reply> + use<> {
        let shared = Arc::clone(&self.shared);
        let reply = line(text);
        async move {
            shared.take_permit().await;
            reply
        }
    }

    fn log_in(&mut self, token: &str) -> Reply {
        self.caller = match &self.shared.tokens {
            Some(tokens) => tokens.verify(token, None).ok(),
            None => Some(Caller::default()),
        };
        match self.caller {
            Some(_) => line("WELCOME"),
            None => Reply::close(CloseReason::LoginFailed),
        }
    }
}

impl Protocol for Lines {
    type Request = String;

    fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    fn greeting(&mut self) -> Reply {
        let greeting = line(&format!("INFO tls={}", self.must_start_tls));
        if self.shared.starts_tls_after_greeting { greeting.then_start_tls() } else { greeting }
    }

    fn decode(&mut self, input: &mut Input) -> Result<Option<String>, CloseReason> {
        let bytes = input.unconsumed();
        let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let request = String::from_utf8(bytes[..end].to_vec()).or(Err(CloseReason::Malformed))?;
        let payload_len = request.strip_prefix("UPLOAD ").map_or(0, |len| len.parse().unwrap());
        Ok(input.take_frame(end + 1, payload_len).map(|_| request))
    }

    async fn handle(&mut self, request: String) -> Reply {
        self.shared.handled.lock().unwrap().push(request.clone());
        let (command, argument) = request.split_once(' ').unwrap_or((&request, ""));
        match command {
            "ECHO" => line(argument),
            "FILL" => line(&"x".repeat(argument.parse().unwrap())),
            "UPLOAD" => line("STORED"),
            "DEFER" => Reply::deferred(self.reply_after_permit(argument)),
            "POP" => Reply::blocking(self.reply_after_permit("ITEM")),
            "WAIT" => self.reply_after_permit("DONE").await,
            "SUB" => {
                self.shared.subscribers.lock().unwrap().push(self.pusher.clone());
                line("SUBSCRIBED")
            }
            "PUB" => {
                self.shared.publish(argument);
                Reply::none()
            }
            "HEARTBEAT" => {
                self.heartbeat = Some(tokio::time::interval(Duration::from_millis(10)));
                self.idle_timeout = Some(Duration::from_millis(argument.parse().unwrap()));
                Reply::none()
            }
            "AUTH" => self.log_in(argument),
            "STARTTLS" => line("READY").then_start_tls(),
            "SECURE" => line(&self.is_secured.to_string()),
            _ => Reply::close(CloseReason::Malformed),
        }
    }

    async fn next_event(&mut self) -> Reply {
        let Some(heartbeat) = &mut self.heartbeat else { return std::future::pending().await };
        heartbeat.tick().await;
        line("BEAT")
    }

    fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout
    }

    fn secured(&mut self, _: Option<Arc<str>>) {
        self.is_secured = true;
        self.caller = self.shared.tokens.is_none().then(Caller::default);
    }

    async fn close(&mut self, reason: CloseReason) -> Reply {
        line(&format!("BYE {reason:?}"))
    }
}
