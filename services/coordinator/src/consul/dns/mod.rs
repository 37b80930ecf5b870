//! The DNS server for the domain `consul`. It is authoritative for that domain and never recurses.
//!
//! It reads this member's state without contacting the leader, so it also works without a quorum.

mod listener;
mod lookup;
mod question;
mod records;

use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use telemetry::metrics::{Counter, Family, Registry};
use telemetry::trace::{InSpan as _, Span};

pub(crate) use listener::DnsSockets;
use lookup::Lookup;
use question::Question;
use records::Answer;

use super::{Consul, ConsulSettings};
use crate::coordinator::Coordinator;

const HEADER_BYTES: usize = 12;
/// The size of a response to a client without EDNS, and the number of answers that Consul sends it.
const PLAIN_UDP_BYTES: usize = 512;
const PLAIN_UDP_ANSWERS: usize = 3;
const MAX_UDP_BYTES: u16 = 4096;
/// SRV answers and their addresses up to this number fit into a TCP message.
const MAX_ANSWERS: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Udp,
    Tcp,
}

pub(crate) struct DnsServer {
    lookup: Lookup,
    responses: Family<Counter>,
}

impl DnsServer {
    /// `requires_auth` is true if the node's settings make every other API require credentials.
    pub(crate) fn new(
        consul: Arc<Consul>,
        coordinator: Coordinator,
        settings: &ConsulSettings,
        requires_auth: bool,
        metrics: &Registry,
    ) -> Self {
        let responses = metrics.counters(
            "coordinator_dns_responses",
            "DNS responses by response code. `dropped` counts queries beyond `limits.max_in_flight`.",
            &["code"],
        );
        Self { lookup: Lookup::new(consul, coordinator, settings, requires_auth), responses }
    }

    /// Returns the encoded response, or `None` if the message must not get one.
    async fn respond(&self, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (request, mut response) = match parse(message)? {
            Ok(request) => (request.clone(), response_to(request)),
            Err(response) => return self.finish(&response),
        };
        let query = &request.queries[0];
        let mut span = Span::server("DNS query")
            .attr("network.transport", if transport == Transport::Udp { "udp" } else { "tcp" });
        if span.is_recorded() {
            span = span
                .attr("dns.question.name", query.name.to_ascii())
                .attr("dns.question.type", query.query_type.to_string());
        }
        let mut span = span.start();
        let question = Question::parse(&query.name);
        response.metadata.authoritative = question != Question::OtherDomain;
        let answer = records::answer(&self.lookup, query, question).in_span(&span).await;
        response.metadata.response_code = answer.code;
        span.set("dns.response_code", code_name(answer.code));
        if answer.code == ResponseCode::ServFail {
            span.fail("SERVFAIL");
        }
        fill(&mut response, &answer, &request, transport);
        self.finish(&response)
    }

    fn finish(&self, response: &Message) -> Option<Vec<u8>> {
        self.responses.with(&[code_name(response.metadata.response_code)]).inc();
        response.to_vec().ok()
    }
}

/// Returns the query, or else the error response to it. A response gets no response, because two
/// servers could otherwise keep answering each other.
fn parse(message: &[u8]) -> Option<Result<Message, Box<Message>>> {
    let header = message.get(..HEADER_BYTES).filter(|header| header[2] & 0x80 == 0)?;
    let id = u16::from_be_bytes([header[0], header[1]]);
    // Decompressing the names of many records would take much more memory than the message has.
    let counts =
        header[4..].chunks(2).map(|count| usize::from(u16::from_be_bytes([count[0], count[1]])));
    let request = (counts.sum::<usize>() <= 8).then(|| Message::from_vec(message).ok()).flatten();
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
        edns.set_max_payload(MAX_UDP_BYTES);
        response.set_edns(edns);
    }
    response.queries = request.queries;
    response
}

/// Adds as many answers as fit. Plain UDP gets a few without the truncation bit, as from Consul,
/// because the resolvers that use it need only one and may not support TCP.
fn fill(response: &mut Message, answer: &Answer, request: &Message, transport: Transport) {
    let is_plain = transport == Transport::Udp && request.edns.is_none();
    let (max_answers, max_bytes) = match transport {
        Transport::Udp if is_plain => (PLAIN_UDP_ANSWERS, PLAIN_UDP_BYTES),
        Transport::Udp => (MAX_ANSWERS, usize::from(request.max_payload().min(MAX_UDP_BYTES))),
        Transport::Tcp => (MAX_ANSWERS, usize::from(u16::MAX)),
    };
    let mut count = answer.records.len().min(max_answers);
    response.authorities = answer.authority.iter().cloned().collect();
    loop {
        (response.answers, response.additionals) = answer.sections(count);
        let len = response.to_vec().map_or(usize::MAX, |encoded| encoded.len());
        if len <= max_bytes || count == 0 {
            return;
        }
        count = (count * max_bytes / len).min(count - 1).max(usize::from(count > 1));
        response.metadata.truncation = !is_plain || count == 0;
    }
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
            Some(Ok(request)) => drop(Question::parse(&request.queries[0].name)),
            Some(Err(response)) => {
                let encoded = response.to_vec().unwrap();
                assert!(encoded[..2] == message[..2] && encoded.len() <= PLAIN_UDP_BYTES);
            }
        }
    }
}
