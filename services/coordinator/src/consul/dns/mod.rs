//! The DNS server for `consul.dns_domain`. It is authoritative for that domain and never recurses.
//!
//! It reads this member's state without contacting the leader, so it also works without a quorum. A member
//! in the [minority](crate::cluster::minority) responds with SERVFAIL, so that resolvers use another one.

mod listener;
mod lookup;
mod question;
mod records;
mod response;
mod target_cache;
mod targets;

use std::net::SocketAddr;
use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use telemetry::metrics::{Counter, Family, Histogram, Registry, SECONDS};
use telemetry::trace::{ActiveSpan, InSpan as _, Span};
use tokio::time::Instant;

pub(crate) use listener::DnsSockets;
use lookup::Lookup;
use question::Question;
use response::ResponseEncoder;

use super::{Consul, ConsulSettings};
use crate::coordinator::Coordinator;

const HEADER_BYTES: usize = 12;
/// The size of a response to a client without EDNS.
const PLAIN_UDP_BYTES: usize = 512;
/// The QR bit in the third byte of the header (RFC 1035, section 4.1.1).
const RESPONSE_FLAG: u8 = 0x80;
/// The maximum number of questions and records in a query.
const MAX_QUERY_ENTRIES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Udp,
    Tcp,
}

pub(crate) struct DnsServer {
    lookup: Lookup,
    encoder: ResponseEncoder,
    responses: Family<Counter>,
    foreign_queries: Counter,
    duration: Histogram,
}

impl DnsServer {
    pub(crate) fn new(
        consul: Arc<Consul>,
        coordinator: Coordinator,
        settings: &ConsulSettings,
        metrics: &Registry,
    ) -> Self {
        let responses = metrics.counters(
            "coordinator_dns_responses",
            "DNS responses by response code. `dropped` counts queries beyond `limits.max_in_flight`.",
            &["code"],
        );
        let foreign_queries = metrics.counter(
            "coordinator_dns_foreign_queries",
            "DNS queries for names outside `consul.dns_domain`, which get SERVFAIL.",
        );
        let duration = metrics.histogram(
            "coordinator_dns_query_duration_seconds",
            "Duration of DNS queries.",
            SECONDS,
        );
        let encoder = ResponseEncoder {
            ttl_seconds: settings.dns_ttl_seconds,
            marks_truncation: settings.dns_enable_truncate,
        };
        let lookup = Lookup::new(consul, coordinator, settings);
        Self { lookup, encoder, responses, foreign_queries, duration }
    }

    /// Returns the encoded response, or `None` if the message must not get one.
    async fn respond(
        &self,
        message: &[u8],
        transport: Transport,
        client: SocketAddr,
    ) -> Option<Vec<u8>> {
        let started = Instant::now();
        let mut response = match parse(message)? {
            Ok(request) => response_to(request),
            Err(response) => {
                let span = start_span(response.queries.first(), transport, client);
                self.report(span, response.metadata.response_code, started);
                return response.to_vec().ok();
            }
        };
        let query = &response.queries[0];
        let span = start_span(Some(query), transport, client);
        let question = Question::parse(&query.name, &self.lookup.agent().domain);
        response.metadata.authoritative = question != Question::OtherDomain;
        if question == Question::OtherDomain {
            self.foreign_queries.inc();
        }
        let max_records = response::max_records(&response, transport);
        let answer = records::answer(&self.lookup, query, question, max_records);
        let answer = answer.in_span(&span).await;
        response.metadata.response_code = answer.code;
        self.report(span, answer.code, started);
        self.encoder.encode(response, &answer, transport)
    }

    /// Ends the span of a query, and counts its response. A name that does not exist is no failure.
    fn report(&self, mut span: ActiveSpan, code: ResponseCode, started: Instant) {
        let name = code_name(code);
        span.set("dns.response_code", name);
        if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
            span.fail(name);
        }
        self.responses.with(&[name]).inc();
        self.duration.observe_for(started.elapsed().as_secs_f64(), Some(span.context()));
    }
}

/// DNS carries no trace context, so the span starts a trace. A malformed message has no `query`.
fn start_span(query: Option<&Query>, transport: Transport, client: SocketAddr) -> ActiveSpan {
    let mut span = Span::server("DNS query");
    if !span.is_recorded() {
        return span.start();
    }
    span = span
        .attr("quartet.protocol", "dns")
        .attr("network.transport", if transport == Transport::Udp { "udp" } else { "tcp" })
        .attr("client.address", client.ip().to_canonical())
        .attr("client.port", client.port());
    if let Some(query) = query {
        span = span
            .attr("dns.question.name", query.name.to_ascii())
            .attr("dns.question.type", query.query_type.to_string());
    }
    span.start()
}

/// Returns the query, or else the error response to it. A response gets no response, because two
/// servers could otherwise keep answering each other.
fn parse(message: &[u8]) -> Option<Result<Message, Box<Message>>> {
    let header = message.get(..HEADER_BYTES).filter(|header| header[2] & RESPONSE_FLAG == 0)?;
    let id = u16::from_be_bytes([header[0], header[1]]);
    // The header ends with the number of entries in each of the four sections.
    let section_counts =
        header[4..].chunks(2).map(|count| u16::from_be_bytes([count[0], count[1]]));
    let entries: usize = section_counts.map(usize::from).sum();
    // Decompressing the names of many records would take much more memory than the message has.
    let request = if entries <= MAX_QUERY_ENTRIES { Message::from_vec(message).ok() } else { None };
    let Some(request) = request else {
        return Some(Err(Box::new(Message::error_msg(id, OpCode::Query, ResponseCode::FormErr))));
    };
    let code = match &request.queries[..] {
        _ if request.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        _ if request.version() > 0 => ResponseCode::BADVERS,
        [query] if matches!(query.query_type, RecordType::AXFR | RecordType::IXFR) => {
            ResponseCode::NotImp
        }
        [query] if matches!(query.query_class, DNSClass::IN | DNSClass::ANY) => {
            return Some(Ok(request));
        }
        [_] => ResponseCode::Refused,
        _ => ResponseCode::FormErr,
    };
    let mut response = response_to(request);
    response.queries.truncate(1);
    response.metadata.response_code = code;
    Some(Err(Box::new(response)))
}

fn response_to(request: Message) -> Message {
    let mut response =
        Message::new(request.metadata.id, MessageType::Response, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(request.max_payload());
        response.set_edns(edns);
    }
    response.queries = request.queries;
    response
}

fn code_name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::BADVERS => "BADVERS",
        _ => "FORMERR",
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Name;
    use proptest::prelude::*;

    use super::*;

    fn valid_query() -> Vec<u8> {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(
            Name::from_ascii("_a._b.service.dc1.consul.").unwrap(),
            RecordType::SRV,
        ));
        message.set_edns(Edns::new());
        message.to_vec().unwrap()
    }

    proptest! {
        #[test]
        fn damaged_query_gets_small_error_or_no_response(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            len in 0..80_usize,
        ) {
            let mut message = valid_query();
            for (at, byte) in changes {
                *at.get_mut(&mut message) = byte;
            }
            message.truncate(len);
            is_ignored_accepted_or_rejected(&message);
        }
    }

    const FRAGMENTS: &[&str] =
        &["\0\x07\x01\0\0\x01\0\0\0\0\0\0", "\x03web", "\x07service", "\x06consul", "\0", "\0\x01"];

    sim::given_anything! {
        arbitrary_message_gets_small_error_or_no_response: is_ignored_accepted_or_rejected, FRAGMENTS;
    }

    fn is_ignored_accepted_or_rejected(message: &[u8]) {
        match parse(message) {
            None => assert!(message.len() < HEADER_BYTES || message[2] & 0x80 != 0),
            Some(Ok(request)) => {
                drop(Question::parse(&request.queries[0].name, &["consul".to_owned()]))
            }
            Some(Err(response)) => {
                let encoded = response.to_vec().unwrap();
                assert!(encoded[..2] == message[..2] && encoded.len() <= PLAIN_UDP_BYTES);
            }
        }
    }
}
