//! The DNS server for `consul.dns_domain`. It is authoritative for that domain and never recurses.
//!
//! It reads this member's state without contacting the leader, so it also works without a quorum.

mod listener;
mod lookup;
mod question;
mod records;
mod response;
mod target_cache;
mod targets;

use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use telemetry::metrics::{Counter, Family, Registry};
use telemetry::trace::{InSpan as _, Span};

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
        let encoder = ResponseEncoder {
            ttl_seconds: settings.dns_ttl_seconds,
            marks_truncation: settings.dns_enable_truncate,
        };
        Self { lookup: Lookup::new(consul, coordinator, settings), encoder, responses }
    }

    /// Returns the encoded response, or `None` if the message must not get one.
    async fn respond(&self, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let mut response = match parse(message)? {
            Ok(request) => response_to(request),
            Err(response) => {
                self.count(response.metadata.response_code);
                return response.to_vec().ok();
            }
        };
        let query = &response.queries[0];
        let mut span = Span::server("DNS query")
            .attr("network.transport", if transport == Transport::Udp { "udp" } else { "tcp" });
        if span.is_recorded() {
            span = span
                .attr("dns.question.name", query.name.to_ascii())
                .attr("dns.question.type", query.query_type.to_string());
        }
        let mut span = span.start();
        let question = Question::parse(&query.name, &self.lookup.agent().domain);
        response.metadata.authoritative = question != Question::OtherDomain;
        let max_records = response::max_records(&response, transport);
        let answer = records::answer(&self.lookup, query, question, max_records);
        let answer = answer.in_span(&span).await;
        response.metadata.response_code = answer.code;
        span.set("dns.response_code", code_name(answer.code));
        if answer.code == ResponseCode::ServFail {
            span.fail("SERVFAIL");
        }
        self.count(answer.code);
        self.encoder.encode(response, &answer, transport)
    }

    fn count(&self, code: ResponseCode) {
        self.responses.with(&[code_name(code)]).inc();
    }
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
    use hickory_proto::op::Query;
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
