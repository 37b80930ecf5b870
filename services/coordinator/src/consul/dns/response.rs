//! Encodes a response with as many answers as Consul sends for the client's buffer size.
//!
//! hickory compresses only the first 120 names of a message, which would halve the answers that fit.
//! This module therefore writes the names of the records itself.

use std::collections::HashSet;

use hickory_proto::ProtoError;
use hickory_proto::op::Message;
use hickory_proto::rr::{RData, Record};
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};

use super::records::{Answer, AnswerRecord};
use super::{HEADER_BYTES, PLAIN_UDP_BYTES, Transport};

/// Consul's limit for a buffer of 512 bytes, with or without EDNS.
const PLAIN_UDP_ANSWERS: usize = 3;
/// The largest payload of a UDP datagram over IPv4.
const MAX_UDP_BYTES: usize = 65_507;
/// The size of an A record with a compressed name. No record is smaller.
const MIN_RECORD_BYTES: usize = 16;
/// The priority, weight and port before the target of an SRV record.
const SRV_NUMBERS_BYTES: usize = 6;
/// Marks an offset as a compressed name. Only an offset without these bits can be used.
const POINTER: u16 = 0xc000;
/// The offset in the header of the counts of answer, authority and additional records.
const RECORD_COUNTS_OFFSET: usize = 6;

/// The size limits of one response.
struct Limits {
    answers: usize,
    bytes: usize,
}

impl Limits {
    fn of(head: &Message, transport: Transport) -> Self {
        let buffer = usize::from(head.max_payload());
        let bytes = match transport {
            Transport::Udp if buffer <= PLAIN_UDP_BYTES => {
                return Self { answers: PLAIN_UDP_ANSWERS, bytes: PLAIN_UDP_BYTES };
            }
            Transport::Udp => buffer.min(MAX_UDP_BYTES),
            Transport::Tcp => usize::from(u16::MAX),
        };
        Self { answers: bytes / MIN_RECORD_BYTES, bytes }
    }
}

/// Returns the number of answers that are worth building: one more than can fit, which shows that
/// the response is truncated.
pub(super) fn max_records(head: &Message, transport: Transport) -> usize {
    Limits::of(head, transport).answers + 1
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseEncoder {
    pub(super) ttl_seconds: u32,
    /// A UDP response that lacks some answers has the truncation bit. HAProxy discards those.
    pub(super) marks_truncation: bool,
}

impl ResponseEncoder {
    /// `head` has the header, the question and the EDNS options, which repeat the client's buffer size.
    pub(super) fn encode(
        self,
        mut head: Message,
        answer: &Answer,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let available = answer.records.len();
        let limits = Limits::of(&head, transport);
        let encode_if_it_fits = |head: &Message, count| {
            let message = self.encode_first(head, answer, count).ok()?;
            (message.len() <= limits.bytes).then_some(message)
        };
        if available <= limits.answers
            && let Some(complete) = encode_if_it_fits(&head, available)
        {
            return Some(complete);
        }
        // The size of a record depends on name compression, so a binary search finds how many fit.
        let counts: Vec<_> = (1..=available.min(limits.answers)).collect();
        let count = counts.partition_point(|count| encode_if_it_fits(&head, *count).is_some());
        head.metadata.truncation =
            count == 0 || (self.marks_truncation && transport == Transport::Udp);
        encode_if_it_fits(&head, count).or_else(|| head.to_vec().ok())
    }

    /// Encodes a response with the first `count` answers and the addresses of their targets.
    fn encode_first(
        self,
        head: &Message,
        answer: &Answer,
        count: usize,
    ) -> Result<Vec<u8>, ProtoError> {
        // The EDNS options are a record of the additional section, so they are written last.
        let mut start = head.clone();
        let edns = start.edns.take();
        let mut message = Vec::new();
        let mut encoder = BinEncoder::new(&mut message);
        encoder.emit_vec(&start.to_vec()?)?;

        let query_name = &head.queries[0].name;
        let mut additional_names = HashSet::new();
        let mut additionals = Vec::new();
        for AnswerRecord { record, additional } in &answer.records[..count] {
            // The name of the question directly follows the header.
            let name_at = (record.name == *query_name).then_some(HEADER_BYTES);
            let data_at = emit(&mut encoder, record, name_at, self.ttl_seconds)?;
            if let Some(additional) = additional
                && additional_names.insert(&additional.name)
            {
                let is_srv = matches!(record.data, RData::SRV(_));
                let target_at = is_srv.then_some(data_at + SRV_NUMBERS_BYTES);
                additionals.push((additional, target_at));
            }
        }
        // A negative answer is not cached, so that a new service resolves immediately.
        if let Some(record) = &answer.authority {
            emit(&mut encoder, record, None, 0)?;
        }
        for (record, name_at) in &additionals {
            emit(&mut encoder, record, *name_at, self.ttl_seconds)?;
        }
        if let Some(edns) = &edns {
            edns.emit(&mut encoder)?;
        }
        let authority_count = usize::from(answer.authority.is_some());
        let additional_count = additionals.len() + usize::from(edns.is_some());
        let counts = [count, authority_count, additional_count];
        for (field, count) in message[RECORD_COUNTS_OFFSET..HEADER_BYTES].chunks_mut(2).zip(counts)
        {
            field.copy_from_slice(&u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes());
        }
        Ok(message)
    }
}

/// Appends a record whose name is at the offset `name_at`, if that is known. Returns the offset of
/// its data.
fn emit(
    encoder: &mut BinEncoder<'_>,
    record: &Record,
    name_at: Option<usize>,
    ttl_seconds: u32,
) -> Result<usize, ProtoError> {
    match name_at.and_then(|at| u16::try_from(at).ok()).filter(|at| at & POINTER == 0) {
        Some(at) => encoder.emit_u16(POINTER | at)?,
        None => record.name.emit(encoder)?,
    }
    record.record_type().emit(encoder)?;
    record.dns_class.emit(encoder)?;
    encoder.emit_u32(ttl_seconds)?;
    let place = encoder.place::<u16>()?;
    let start = encoder.offset();
    record.data.emit(encoder)?;
    let len = u16::try_from(encoder.len_since_place(&place)).unwrap_or(u16::MAX);
    place.replace(encoder, len)?;
    Ok(start)
}
