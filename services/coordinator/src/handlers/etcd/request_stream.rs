//! Reads the request stream of a streaming call, whose messages need not align with chunks.
//!
//! The body may be of any length and may be idle between messages. Each message has a size limit,
//! is charged to the memory budget, and must not stall if it is large.
//!
//! Each message after the first counts as a request of the client's rate limit. A client over its limit
//! is slowed down, because an error would end all watches or leases of the stream.

use api::etcd::JsonSplitter;
use api::etcd::protobuf::Message;
use api::problem::Code;
use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use chassis::budget::{Charge, SMALL_BYTES};
use chassis::rate_limit::{Pause, RequestMeter, Resource};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use telemetry::metrics::Counter;

use super::super::App;
use super::error::{self, EtcdError};
use super::grpc::frame::{self, FrameSplitter};
use super::protocol::Protocol;

pub(super) struct RequestStream {
    body: BodyDataStream,
    splitter: Splitter,
    charge: Charge,
    ended: bool,
    max_bytes: usize,
    received_bytes: Option<Counter>,
    rate_meter: Option<RequestMeter>,
    /// The middleware has charged the first message as the request itself.
    is_first_message: bool,
    /// The pause before the next message.
    pause: Option<Pause>,
}

enum Splitter {
    Json(JsonSplitter),
    Grpc(FrameSplitter),
}

impl Splitter {
    fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Json(splitter) => splitter.push(bytes),
            Self::Grpc(splitter) => splitter.push(bytes),
        }
    }

    fn pending_bytes(&self) -> usize {
        match self {
            Self::Json(splitter) => splitter.pending().len(),
            Self::Grpc(splitter) => splitter.pending_bytes(),
        }
    }

    /// Returns the next message, or `None` if it is incomplete.
    fn take<T: DeserializeOwned + Message>(
        &mut self,
        max_bytes: usize,
    ) -> Result<Option<T>, EtcdError> {
        match self {
            Self::Grpc(splitter) => splitter.take(max_bytes),
            Self::Json(splitter) => match splitter.take() {
                Ok(None) if splitter.pending().len() > max_bytes => Err(error::TOO_LARGE),
                Ok(message) => Ok(message),
                Err(error) => Err(EtcdError::invalid_json::<T>(splitter.pending(), &error)),
            },
        }
    }

    fn truncated(&self) -> EtcdError {
        match self {
            Self::Json(_) => EtcdError::malformed("unexpected EOF"),
            Self::Grpc(_) => frame::TRUNCATED,
        }
    }
}

impl RequestStream {
    pub(super) fn of(request: Request, app: &App) -> Self {
        let counter = &app.inner.grpc_metrics.received_bytes;
        let received_bytes = (app.protocol == Protocol::Grpc).then(|| counter.clone());
        let rate_meter = request.extensions().get().cloned();
        let stream = Self::new(request.into_body(), app.protocol, app.max_request_bytes());
        Self { received_bytes, rate_meter, ..stream }
    }

    /// A single message may be up to `max_bytes` long.
    fn new(body: Body, protocol: Protocol, max_bytes: usize) -> Self {
        let splitter = match protocol {
            Protocol::Json => Splitter::Json(JsonSplitter::default()),
            Protocol::Grpc => Splitter::Grpc(FrameSplitter::default()),
        };
        let charge = Charge::current();
        Self {
            body: body.into_data_stream(),
            splitter,
            charge,
            ended: false,
            max_bytes,
            received_bytes: None,
            rate_meter: None,
            is_first_message: true,
            pause: None,
        }
    }

    /// Waits for the first JSON message, until the node drains. An invalid one fails the call before
    /// the response stream starts.
    ///
    /// Returns `None` for gRPC, whose clients may wait for the response headers before they send.
    pub(super) async fn first<T: DeserializeOwned + Message>(
        &mut self,
        app: &App,
    ) -> Result<Option<T>, EtcdError> {
        if matches!(self.splitter, Splitter::Grpc(_)) {
            return Ok(None);
        }
        tokio::select! {
            biased;
            first = self.next() => first.map_err(|error| error.as_unknown()),
            () = app.draining().cancelled() => Err(error::STOPPED),
            () = app.stall_signal().raised() => Err(error::NO_LEADER),
        }
    }

    /// Returns the next message, or `None` at the end of the body. It is cancel-safe.
    pub(super) async fn next<T: DeserializeOwned + Message>(
        &mut self,
    ) -> Result<Option<T>, EtcdError> {
        if let Some(pause) = &self.pause {
            Box::pin(pause.wait()).await;
            self.pause = None;
        }
        loop {
            if let Some(message) = self.splitter.take(self.max_bytes)? {
                if self.is_first_message {
                    self.is_first_message = false;
                } else if let Some(meter) = &self.rate_meter {
                    self.pause = meter.limiter().pace_stream(Resource::Requests, 1);
                }
                return Ok(Some(message));
            }
            let pending = self.splitter.pending_bytes() as u64;
            if self.ended {
                return if pending == 0 { Ok(None) } else { Err(self.splitter.truncated()) };
            }
            let is_large = pending > SMALL_BYTES;
            self.charge.resize(pending)?;
            match self.body.next().await {
                Some(Ok(bytes)) => {
                    if let Some(counter) = &self.received_bytes {
                        counter.add(bytes.len() as u64);
                    }
                    self.splitter.push(&bytes);
                }
                Some(Err(error)) => match chassis::extract::unreadable(&error) {
                    problem if problem.code() == Code::TooLarge => return Err(problem.into()),
                    // A stream may be idle between messages, but not inside a large one.
                    problem if problem.code() == Code::RequestTimeout => {
                        if is_large {
                            return Err(problem.into());
                        }
                    }
                    // Treat a broken body as its end. If the client has disconnected, the response
                    // is dropped as well.
                    _ => self.ended = true,
                },
                None => self.ended = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcd::LeaseRequest;
    use futures_util::stream;

    use super::*;

    fn documents(chunks: &[&'static str]) -> RequestStream {
        let chunks: Vec<_> =
            chunks.iter().map(|chunk| Ok::<_, std::convert::Infallible>(*chunk)).collect();
        RequestStream::new(Body::from_stream(stream::iter(chunks)), Protocol::Json, 100)
    }

    #[tokio::test]
    async fn documents_are_found_at_any_chunk_boundary() {
        let mut documents = documents(&["{\"ID\"", ":1}{\"ID\":2}\n", " {\"ID\":", "3}", "\n"]);
        for expected in [1, 2, 3] {
            let request: LeaseRequest = documents.next().await.unwrap().unwrap();
            assert_eq!(request.id.0, expected);
        }
        assert!(documents.next::<LeaseRequest>().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn body_may_exceed_document_limit() {
        let mut documents = documents(&[
            "{\"ID\":1}                                                           ",
            "                                                                     \n",
            "                                                                     \n",
            "\n{\"ID\":2}",
            "                                                                     \n",
        ]);
        for expected in [1, 2] {
            let request: LeaseRequest = documents.next().await.unwrap().unwrap();
            assert_eq!(request.id.0, expected);
        }
        assert!(documents.next::<LeaseRequest>().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn invalid_or_oversized_document_is_rejected() {
        assert!(documents(&["{bad"]).next::<LeaseRequest>().await.is_err());
        assert!(documents(&["{\"ID\":"]).next::<LeaseRequest>().await.is_err());
        let long: &'static str = "{\"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789";
        assert_eq!(documents(&[long]).next::<LeaseRequest>().await.err(), Some(error::TOO_LARGE));
    }
}
