//! A single publish and a single request, for callers without a connection, such as REST.

use std::sync::Arc;
use std::time::Duration;

use chassis::Caller;
use chassis::operation_span::OperationSpan;
use messaging::live::INBOX_PREFIX;

use super::{Client, Hub, Message, OwnedMessage, PublishError, RequestError, spans};

/// Returns the subject of a new private inbox, whose ID has 128 random bits.
pub(super) fn new_inbox() -> String {
    format!("{INBOX_PREFIX}{:032x}", rand::random::<u128>())
}

impl Hub {
    /// Publishes one message in the current trace. Returns false if it had no receiver.
    pub async fn publish(
        self: &Arc<Self>,
        caller: &Caller,
        message: Message<'_>,
    ) -> Result<bool, PublishError> {
        let span = spans::call("publish", &message);
        let client = self.client(caller.clone());
        let result = span.instrument(self.publish_once(&client, caller, message, &span)).await;
        spans::finish_publish(span, &result);
        result
    }

    /// Publishes one message in the current trace, with a new inbox as its reply subject, and
    /// returns the first reply.
    pub async fn request(
        self: &Arc<Self>,
        caller: &Caller,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<OwnedMessage, RequestError> {
        let span = spans::call("request", &message);
        let exchange = async {
            let client = self.client(caller.clone());
            let inbox = new_inbox();
            // The interest precedes the request on every link, so no barrier is needed.
            let mut replies = client.subscribe_queue(inbox.as_bytes(), None)?;
            replies.limit(1);
            let request = Message { reply: inbox.as_bytes(), ..message };
            if !span.instrument(self.publish_once(&client, caller, request, &span)).await? {
                return Err(RequestError::NoResponders);
            }
            replies.recv().await.map_err(|_| RequestError::ReplyDropped)
        };
        let result = tokio::time::timeout(timeout, exchange).await;
        let result = result.unwrap_or(Err(RequestError::Timeout));
        spans::finish_request(span, &result);
        result
    }

    async fn publish_once(
        &self,
        client: &Client,
        caller: &Caller,
        message: Message<'_>,
        span: &OperationSpan,
    ) -> Result<bool, PublishError> {
        // The trace context must not push a message over the limit.
        let fits =
            |block: &Vec<u8>| block.len() + message.payload.len() <= self.max_message_bytes();
        let traced = spans::with_context(message.headers, span).filter(fits);
        let message = Message { headers: traced.as_deref().unwrap_or(message.headers), ..message };

        let mut publisher = client.publisher();
        if let Some(wait) = publisher.ready() {
            wait.await;
        }
        let mut result = publisher.publish(&message);
        if matches!(result, Err(PublishError::Forbidden(_)))
            && !caller.is_observer()
            && let Some(token) = caller.name()
            && Box::pin(self.peer_has_reply_grant(token, message.subject)).await
        {
            result = publisher.publish_granted(&message);
        }
        if let Some(pause) = publisher.flush() {
            pause.wait().await;
        }
        result
    }
}
