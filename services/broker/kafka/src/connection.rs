//! One connection: a loop that reads requests, and one that writes their responses in order.
//!
//! The reader proposes each batch without waiting for its commit, so a producer can pipeline. Every
//! other request runs when the writer reaches it.

use std::io;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use chassis::budget::{Charge, SMALL_BYTES};
use chassis::chunk_reader::ChunkReader;
use chassis::{Caller, RawConnection, RawStream};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use kafka::messages::{self, Header, Request, Response};
use kafka::{Error, ErrorCode};
use telemetry::trace::WithContext as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::auth::Sasl;
use super::produce::Producer;
use super::read_ahead::ReadAhead;
use super::throttle::Throttle;
use super::{Client, Server};

/// Maximum size of a request.
const MAX_FRAME_BYTES: usize = 32 << 20;
/// Maximum number of requests of one connection that have no response yet.
const MAX_IN_FLIGHT: usize = 32;
/// Kafka's default of `connections.max.idle.ms`, which clients expect.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time for the remaining responses after the client has closed its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const BUDGET_RETRY_DELAY: Duration = Duration::from_millis(20);
/// A frame's buffer starts with this size, and then doubles as its bytes arrive.
const FIRST_READ_BYTES: usize = 128 << 10;

/// Responses are collected up to this size, so that those that are ready together share one write.
const WRITE_BYTES: usize = 8 << 10;

type Stream = Box<dyn RawStream>;
/// Resolves to the bytes to send, or to `None` if the connection must close.
type Pending = BoxFuture<'static, Option<Vec<Bytes>>>;

pub(crate) async fn serve(server: Arc<Server>, accepted: RawConnection) {
    struct Counted(telemetry::metrics::Gauge);
    impl Drop for Counted {
        fn drop(&mut self) {
            self.0.dec();
        }
    }
    server.connections.inc();
    let _counted = Counted(server.connections.clone());
    let (input, output) = tokio::io::split(accepted.stream);
    let (sender, queue) = mpsc::channel(MAX_IN_FLIGHT);
    let mut reader = Reader {
        input: ChunkReader::new(input),
        client: Client {
            server: server.clone(),
            address: accepted.peer,
            caller: Caller::default(),
            is_java: false,
            read_ahead: ReadAhead::default(),
        },
        sasl: Sasl::NotStarted,
        producer: Producer::default(),
        common_name: accepted.common_name,
        throttle: None,
        opened: Instant::now(),
    };
    let reading = async {
        reader.run(sender).await;
        // A socket with unread data sends a reset, which would discard the last responses.
        let _ = tokio::io::copy(&mut reader.input, &mut tokio::io::sink()).await;
        sleep(CLOSE_TIMEOUT).await;
    };
    let writing = async {
        write(&server, output, queue).await;
        sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        () = reading.untraced() => {}
        () = writing.untraced() => {}
    }
}

async fn write(server: &Server, stream: WriteHalf<Stream>, mut queue: mpsc::Receiver<Pending>) {
    let (limit, mut output) = (server.transfer_timeout, Output { stream, unsent: Vec::new() });
    loop {
        let mut next = Box::pin(async { queue.recv().await?.await });
        let parts = match (&mut next).now_or_never() {
            Some(parts) => parts,
            None if matches!(timeout(limit, output.flush()).await, Ok(Ok(()))) => next.await,
            None => return,
        };
        let Some(parts) = parts else { break };
        let mut charge = server.budget.charge();
        if charge.wait_for(parts.iter().map(|part| part.len() as u64).sum()).await.is_err()
            || !matches!(timeout(limit, output.write(parts)).await, Ok(Ok(())))
        {
            return;
        }
    }
    let _ =
        timeout(limit, async { output.flush().await.and(output.stream.shutdown().await) }).await;
}

/// A buffered writer that has no buffer after a flush.
struct Output {
    stream: WriteHalf<Stream>,
    unsent: Vec<u8>,
}

impl Output {
    async fn write(&mut self, parts: Vec<Bytes>) -> io::Result<()> {
        for part in parts {
            match self.unsent.len() + part.len() <= WRITE_BYTES {
                true => self.unsent.extend_from_slice(&part),
                false => {
                    self.stream
                        .write_all_buf(&mut Bytes::from(take(&mut self.unsent)).chain(part))
                        .await?
                }
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&take(&mut self.unsent)).await?;
        self.stream.flush().await
    }
}

struct Reader {
    input: ChunkReader<ReadHalf<Stream>>,
    client: Client,
    sasl: Sasl,
    producer: Producer,
    /// The common name of the client's certificate.
    common_name: Option<Arc<str>>,
    /// `None` until the client has authenticated, and for an anonymous client.
    throttle: Option<Throttle>,
    opened: Instant,
}

impl Reader {
    /// Reads until the client or the broker ends the connection.
    async fn run(&mut self, queue: mpsc::Sender<Pending>) {
        let draining = self.client.broker().node.draining.clone();
        while let Ok(slot) = queue.reserve().await {
            let revoked = self.client.caller.revocation();
            let frame = tokio::select! {
                biased;
                () = draining.cancelled() => None,
                Some(()) = futures_util::future::OptionFuture::from(revoked) => None,
                frame = self.read_frame() => frame,
            };
            let Some((frame, charge)) = frame else { return };
            match self.start(frame, charge).await {
                Ok(pending) => slot.send(pending),
                Err((error, last_response)) => {
                    self.client.count(&error);
                    return slot.send(Box::pin(ready(last_response)));
                }
            }
        }
    }

    fn is_admitted(&self) -> bool {
        self.sasl == Sasl::Complete
            || self.sasl == Sasl::NotStarted && self.client.server.tokens.is_none()
    }

    async fn read_frame(&mut self) -> Option<(Bytes, Charge)> {
        if let Some(throttle) = &self.throttle {
            throttle.unmuted().await;
        }
        let limit = self.client.server.transfer_timeout;
        let (idle, max) = match self.is_admitted() {
            true => (IDLE_TIMEOUT, MAX_FRAME_BYTES),
            false => (limit.checked_sub(self.opened.elapsed())?, SMALL_BYTES as usize),
        };
        let len = timeout(idle, self.input.read_u32()).await.ok()?.ok()? as usize;
        if len > max {
            let message = format_args!("the request has {len} bytes, but the limit is {max}");
            self.client.count(&ErrorCode::InvalidRequest.with(message));
            return None;
        }
        let (mut frame, mut charge) = (Vec::new(), self.client.server.budget.charge());
        let read = async {
            while frame.len() < len {
                if frame.len() == frame.capacity() {
                    let capacity = len.min(FIRST_READ_BYTES.max(2 * frame.len()));
                    // The client waits until other requests have released their memory.
                    while charge.resize(capacity as u64).is_err() {
                        sleep(BUDGET_RETRY_DELAY).await;
                    }
                    frame.reserve_exact(capacity - frame.len());
                }
                let missing = len.min(frame.capacity()) - frame.len();
                self.input
                    .read_buf(&mut (&mut frame).limit(missing))
                    .await
                    .ok()
                    .filter(|it| *it > 0)?;
            }
            Some(())
        };
        timeout(limit, read).await.ok()??;
        Some((frame.into(), charge))
    }

    /// Applies the rate limit to a request. Returns the throttle for its response, or `None` if the
    /// request has no limit.
    async fn apply_rate_limit(
        &mut self,
        header: &Header,
        request: &mut Request,
        bytes: usize,
    ) -> Option<Throttle> {
        let limits = &self.client.server.rate_limits;
        if !limits.is_enabled() || !self.is_admitted() {
            return None;
        }
        if self.throttle.is_none() {
            let limiter = limits.of_client(&self.client.caller, self.common_name.as_deref())?;
            self.throttle = Some(Throttle::new(limiter));
        }
        let throttle = self.throttle.as_mut()?;
        throttle.admit(header, request, bytes).await;
        Some(throttle.clone())
    }

    /// Starts a request. An error ends the connection, after the response that it may have.
    async fn start(
        &mut self,
        frame: Bytes,
        mut charge: Charge,
    ) -> Result<Pending, (Error, Option<Vec<Bytes>>)> {
        if self.sasl == Sasl::AwaitsFrame {
            self.client.authenticate(&mut self.sasl, &frame).map_err(|error| (error, None))?;
            return Ok(Box::pin(ready(Some(vec![Bytes::from_static(&[0; 4])]))));
        }
        let invalid = |error| (ErrorCode::InvalidRequest.with(error), None);
        let (header, mut request) = messages::decode(&frame).map_err(invalid)?;
        let throttle = self.apply_rate_limit(&header, &mut request, frame.len()).await;
        drop(frame);
        // The token may have been revoked while the request was waiting for the rate limit.
        if throttle.is_some() && self.client.caller.is_revoked() {
            return Err((ErrorCode::SaslAuthenticationFailed.with("the token was revoked"), None));
        }
        let started = Instant::now();
        let sasl_step = |result: Result<(), Error>, respond: fn(_) -> Response| match result {
            Ok(()) => Ok(ready(Some(respond(Ok(())))).boxed()),
            Err(error) => Err((error.clone(), Some(header.encode(&respond(Err(error)))))),
        };
        let mut is_silent = false;
        let response = match request {
            Request::ApiVersions(software) => {
                self.client.is_java |= software == "apache-kafka-java";
                ready(Some(Response::ApiVersions)).boxed()
            }
            Request::SaslHandshake(mechanism) => {
                sasl_step(self.sasl.handshake(&mechanism, header.version), Response::SaslHandshake)?
            }
            Request::SaslAuthenticate(message) => sasl_step(
                self.client.authenticate(&mut self.sasl, &message),
                Response::SaslAuthenticate,
            )?,
            _ if !self.is_admitted() => {
                return Err((
                    ErrorCode::IllegalSaslState.with("the client has not authenticated"),
                    None,
                ));
            }
            Request::Produce { acks, batches } => {
                is_silent = acks == 0;
                self.producer.start(&self.client, acks, batches, &mut charge).await
            }
            request => {
                let client = self.client.clone();
                async move { client.server.budget.scoped(Box::pin(client.respond(request))).await }
                    .boxed()
            }
        };
        let (duration, caller) =
            (self.client.server.durations.with(&[header.api]), self.client.caller.clone());
        Ok(Box::pin(async move {
            let response = response.await.filter(|_| !caller.is_revoked())?;
            drop(charge);
            duration.observe(started.elapsed().as_secs_f64());
            Some(match throttle {
                _ if is_silent => Vec::new(),
                Some(throttle) => throttle.encode(&header, &response),
                None => header.encode(&response),
            })
        }))
    }
}
