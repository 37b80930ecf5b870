//! The session of one connection: framing, the SASL exchange and the rate limit.
//!
//! A `Produce` request proposes its batches as soon as it has been read, without waiting for their
//! commit, so that a producer can pipeline. Every other request runs when all earlier ones have their
//! responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::Caller;
use chassis::budget::{Charge, SMALL_BYTES};
use chassis::connections::{Listing, Resource};
use chassis::rate_limit::Pause;
use chassis::wire::{self, CloseReason, Frame, Input, Protocol, Reply};
use kafka::protocol::apis::api_versions::ApiVersionsRequest;
use kafka::protocol::apis::produce::{NO_ACKS, ProduceRequest};
use kafka::protocol::apis::sasl_authenticate::SaslAuthenticateResponse;
use kafka::protocol::apis::sasl_handshake::SaslHandshakeResponse;
use kafka::protocol::{Request, RequestHeader, Response, ResponseCode, Uuid};
use kafka::{DecodeError, Error, ErrorCode};
use telemetry::metrics::Histogram;
use tokio::time::Instant;

use crate::client::Client;
use crate::features::Feature;
use crate::last_commit::LastCommit;
use crate::names::shortened;
use crate::read_ahead::ReadAhead;
use crate::requests::Producer;
use crate::sasl::Sasl;
use crate::server::Server;
use crate::throttle::Throttle;
use crate::trace::{self, Tracer};
use crate::unserved::{self, Reason};
use crate::versions::SERVED;

/// Maximum size of a request.
const MAX_FRAME_BYTES: usize = 32 << 20;
/// The size of the length that precedes a frame.
const LENGTH_BYTES: usize = size_of::<u32>();
/// Kafka's default of `connections.max.idle.ms`, which clients expect.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The `client_software_name` of Kafka's Java client.
const JAVA_CLIENT: &str = "apache-kafka-java";

/// The state of one connection.
pub(crate) struct Connection {
    client: Client,
    sasl: Sasl,
    producer: Producer,
    /// The common name of the client's certificate.
    common_name: Option<Arc<str>>,
    /// `None` until the client has authenticated, and for an anonymous client.
    throttle: Option<Throttle>,
    listing: Listing,
}

/// A request that has no response yet.
struct Exchange {
    header: RequestHeader,
    /// The request's share of the memory budget.
    charge: Charge,
    /// `None` if the request has no rate limit.
    throttle: Option<Throttle>,
    started: Instant,
    duration: Histogram,
}

impl Exchange {
    fn tracer<'a>(&'a self, client: &'a Client) -> Tracer<'a> {
        Tracer { client, header: &self.header, started: self.started }
    }

    fn respond(self, response: Response) -> Reply {
        self.record_duration();
        Reply::parts(match &self.throttle {
            Some(throttle) => throttle.encode(&self.header, response),
            None => self.header.encode_response(&response),
        })
    }

    fn record_duration(&self) {
        self.duration.observe(self.started.elapsed().as_secs_f64());
    }
}

impl Protocol for Connection {
    type Request = Frame;

    fn caller(&self) -> Option<&Caller> {
        self.is_admitted().then_some(&self.client.caller)
    }

    fn decode(&mut self, input: &mut Input) -> Result<Option<Frame>, CloseReason> {
        let Some(prefix) = input.peek::<LENGTH_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes(prefix) as usize;
        // A client that has not authenticated must not be able to take much memory.
        let max = if self.is_admitted() { MAX_FRAME_BYTES } else { SMALL_BYTES as usize };
        if len > max {
            let message = format!("the request has {len} bytes, but the limit is {max}");
            self.client.report_unserved(peek_header(input).as_ref(), Reason::TooLarge, &message);
            self.report_fatal(&ErrorCode::InvalidRequest.with(message));
            return Err(CloseReason::FrameTooLarge);
        }
        Ok(input.take_frame(LENGTH_BYTES, len))
    }

    async fn handle(&mut self, frame: Frame) -> Reply {
        let Frame { bytes, charge, .. } = frame;
        if self.sasl.awaits_bare_frame() {
            return self.authenticate_bare_frame(&bytes);
        }
        let (header, mut request) = match SERVED.decode(&bytes) {
            Ok(decoded) => decoded,
            Err(error) => return self.reject_undecoded(&bytes, error),
        };
        self.list_client(&header, &request);
        let throttle = self.apply_rate_limit(&mut request, bytes.len()).await;
        drop(bytes);
        // The token may have been revoked while the request was waiting for the rate limit.
        if throttle.is_some() && self.client.caller.is_revoked() {
            let error = ErrorCode::SaslAuthenticationFailed.with("the token was revoked");
            return self.reject(&error, CloseReason::Revoked);
        }
        let duration = self.client.server.durations.with(&[request.api().name()]);
        let exchange = Exchange { header, charge, throttle, started: Instant::now(), duration };
        self.start(request, exchange).await
    }

    fn pause(&mut self) -> Option<Pause> {
        self.throttle.as_ref()?.active_mute()
    }

    fn idle_timeout(&self) -> Option<Duration> {
        Some(IDLE_TIMEOUT)
    }
}

impl Connection {
    /// `listener` is the name of the listener, or `None` for the default one.
    pub(crate) fn new(
        server: Arc<Server>,
        listener: Option<Arc<str>>,
        accepted: &wire::Client,
    ) -> Self {
        server.connections.inc();
        Self {
            client: Client {
                server,
                listener,
                address: accepted.address,
                local_address: accepted.local_address,
                caller: Caller::default(),
                id: None,
                software: None,
                is_java: false,
                keeps_older_transactions: false,
                read_ahead: ReadAhead::default(),
                last_commit: LastCommit::default(),
                failed_lookups: Arc::default(),
            },
            sasl: Sasl::NotStarted,
            producer: Producer::default(),
            common_name: accepted.common_name.clone(),
            throttle: None,
            listing: accepted.listing.clone(),
        }
    }

    /// A client that has started a SASL exchange must finish it, even if the broker has no tokens.
    fn is_admitted(&self) -> bool {
        match self.sasl {
            Sasl::NotStarted => self.client.server.tokens.is_none(),
            Sasl::InProgress { .. } => false,
            Sasl::Complete => true,
        }
    }

    /// Adds the client's ID, and what the request consumes, to the list of connections.
    fn list_client(&mut self, header: &RequestHeader, request: &Request) {
        if self.client.id.is_none() {
            let id = header.client_id.as_deref().unwrap_or_default();
            self.listing.set_name(id.as_bytes());
            self.client.id = Some(shortened(id).into());
        }
        // A client must not appear as a consumer of a resource outside its prefixes.
        let list = |kind, name: &str| {
            if self.is_admitted() && self.client.caller.knows(name) {
                drop(self.listing.poll(Resource::new(kind, name.as_bytes())));
            }
        };
        match request {
            Request::Fetch(fetch) => {
                for requested in &fetch.topics {
                    if requested.topic_id == Uuid::ZERO {
                        list("topic", &requested.topic);
                    } else if let Some(topic) = self.client.known_topic_by_id(requested.topic_id) {
                        list("topic", topic.name.as_str());
                    }
                }
            }
            Request::Heartbeat(heartbeat) => list("consumer-group", &heartbeat.group_id),
            Request::ConsumerGroupHeartbeat(heartbeat) => {
                list("consumer-group", &heartbeat.group_id)
            }
            _ => (),
        }
    }

    fn record_software(&mut self, request: &ApiVersionsRequest) {
        let name = shortened(&request.client_software_name);
        if !name.is_empty() {
            let version = shortened(&request.client_software_version);
            self.client.software = Some(format!("{name} {version}").into());
            self.client.is_java = name == JAVA_CLIENT;
        }
    }

    /// Responds with `UNSUPPORTED_VERSION` if the request's version has an encoding, and otherwise
    /// closes the connection, as Kafka does.
    fn reject_undecoded(&self, frame: &Bytes, error: DecodeError) -> Reply {
        let header = RequestHeader::decode(frame).ok();
        self.client.report_unserved(header.as_ref(), Reason::of(error), &error.to_string());
        if self.is_admitted()
            && matches!(error, DecodeError::Unsupported { .. })
            && let Ok((header, request)) = Request::decode(frame)
            && let Some(response) = unserved::unsupported_version(request)
        {
            self.client.report(&ErrorCode::UnsupportedVersion.with(error));
            return Reply::parts(header.encode_response(&response));
        }
        self.reject(&ErrorCode::InvalidRequest.with(error), CloseReason::Malformed)
    }

    /// Counts and traces an error that ends the connection.
    fn report_fatal(&self, error: &Error) {
        self.client.report(error);
        trace::connection_failed(&self.client, error);
    }

    /// Closes the connection without a response.
    fn reject(&self, error: &Error, reason: CloseReason) -> Reply {
        self.report_fatal(error);
        Reply::close(reason)
    }

    /// Waits for the rate limit, and charges a request. Returns the throttle for its response, or
    /// `None` if the request has no limit.
    async fn apply_rate_limit(&mut self, request: &mut Request, bytes: usize) -> Option<Throttle> {
        let limits = &self.client.server.rate_limits;
        if !limits.is_enabled() || !self.is_admitted() {
            return None;
        }
        if self.throttle.is_none() {
            let limiter = limits.of_client(&self.client.caller, self.common_name.as_deref())?;
            self.throttle = Some(Throttle::new(limiter));
        }
        let throttle = self.throttle.as_mut()?;
        throttle.admit(request, bytes).await;
        Some(throttle.clone())
    }

    /// Executes a request that changes the state of the connection, and defers any other.
    async fn start(&mut self, request: Request, exchange: Exchange) -> Reply {
        let version = exchange.header.request_api_version;
        match request {
            Request::ApiVersions(request) => {
                self.record_software(&request);
                let response = self.client.api_versions(&request, version).await;
                exchange.respond(response.into())
            }
            request @ Request::AddPartitionsToTxn(_) => {
                self.client.keeps_older_transactions =
                    !self.client.is_offered(Feature::TRANSACTIONS);
                self.defer(request, exchange)
            }
            Request::SaslHandshake(request) => {
                let result =
                    self.client.sasl_handshake(&mut self.sasl, &request.mechanism, version);
                let response = SaslHandshakeResponse::default()
                    .error_code(ResponseCode::of(&result))
                    .mechanisms(self.client.sasl_mechanisms());
                self.finish_sasl_step(exchange, response.into(), result)
            }
            Request::SaslAuthenticate(request) => {
                let result = self.client.authenticate(&mut self.sasl, &request.auth_bytes);
                let response = SaslAuthenticateResponse::default()
                    .error_code(ResponseCode::of(&result))
                    .error_message(Error::message_of(&result))
                    .auth_bytes(result.clone().unwrap_or_default());
                self.finish_sasl_step(exchange, response.into(), result.map(drop))
            }
            _ if !self.is_admitted() => {
                let cause = "the client has not authenticated";
                self.client.report_unserved(Some(&exchange.header), Reason::Unauthenticated, cause);
                self.reject(&ErrorCode::IllegalSaslState.with(cause), CloseReason::LoginFailed)
            }
            Request::Produce(request) => self.produce(request, exchange).await,
            request if self.client.must_leave_after(&request) => {
                self.defer(request, exchange).then_close(CloseReason::Finished)
            }
            request => self.defer(request, exchange),
        }
    }

    /// A step that has failed gets its response, and then ends the connection.
    fn finish_sasl_step(
        &self,
        exchange: Exchange,
        response: Response,
        result: Result<(), Error>,
    ) -> Reply {
        let Err(error) = result else { return exchange.respond(response) };
        self.report_fatal(&error);
        exchange.record_duration();
        let frame = exchange.header.encode_response(&response);
        Reply::parts(frame).then_close(CloseReason::LoginFailed)
    }

    /// After version 0 of the handshake, the messages of both sides have no header.
    fn authenticate_bare_frame(&mut self, message: &Bytes) -> Reply {
        match self.client.authenticate(&mut self.sasl, message) {
            Ok(reply) => {
                let length = (reply.len() as u32).to_be_bytes();
                Reply::bytes([&length[..], &reply[..]].concat())
            }
            Err(error) => self.reject(&error, CloseReason::LoginFailed),
        }
    }

    async fn produce(&mut self, request: ProduceRequest, mut exchange: Exchange) -> Reply {
        let expects_response = request.acks != NO_ACKS;
        let tracer =
            Tracer { client: &self.client, header: &exchange.header, started: exchange.started };
        let proposed = self.producer.propose(tracer, request, &mut exchange.charge).await;
        let client = self.client.clone();
        Reply::deferred(async move {
            let response = proposed.into_response(&client).await;
            if expects_response {
                return exchange.respond(response.into());
            }
            let mut partitions =
                response.responses.iter().flat_map(|topic| &topic.partition_responses);
            // Without a response, only a closed connection makes the client refresh its metadata.
            if partitions.any(|partition| partition.error_code != ResponseCode::NONE) {
                return Reply::close(CloseReason::Finished);
            }
            exchange.record_duration();
            // The charge must last until the batches are committed.
            drop(exchange);
            Reply::none()
        })
    }

    fn defer(&self, request: Request, exchange: Exchange) -> Reply {
        let client = self.client.clone();
        Reply::deferred(async move {
            // Boxed here, so that only the oldest request of a connection has this large future.
            let responding = Box::pin(client.execute(request, exchange.tracer(&client)));
            match client.server.budget.scoped(responding).await {
                Ok(response) => exchange.respond(response),
                Err(reason) => {
                    if reason == CloseReason::Malformed {
                        let cause = "the request has an invalid field";
                        client.report_unserved(Some(&exchange.header), Reason::Malformed, cause);
                    }
                    Reply::close(reason)
                }
            }
        })
    }
}

/// Returns the API and the version of a request that will not be read, if they have arrived.
fn peek_header(input: &Input) -> Option<RequestHeader> {
    let [.., key_high, key_low, version_high, version_low] =
        input.peek::<{ LENGTH_BYTES + 4 }>()?;
    let header = RequestHeader::default()
        .request_api_key(i16::from_be_bytes([key_high, key_low]))
        .request_api_version(i16::from_be_bytes([version_high, version_low]));
    Some(header)
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.client.server.connections.dec();
    }
}
