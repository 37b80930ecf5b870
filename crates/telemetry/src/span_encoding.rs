//! Writes spans as OTLP protobuf, field by field.
//!
//! The generated OTLP types need three allocations per attribute, and the SDK's export path frees a
//! span on another thread than the one that allocated it. The two together took a quarter of a traced
//! broker's CPU time. [`SpanEncoder`] appends to one buffer instead, on the thread that has the span.
//! Protobuf allows fields in any order, so attributes and events are written as they occur.

use std::fmt;
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status};
use opentelemetry::{KeyValue, Value};
use opentelemetry_proto::tonic::common::v1::AnyValue;
use opentelemetry_sdk::trace::SpanData;
use prost::Message as _;
use prost::encoding::encode_varint;

/// The field keys of the messages in OTLP's `trace.proto` and `common.proto`.
mod key {
    const fn varint(field: u8) -> u8 {
        field << 3
    }
    const fn fixed64(field: u8) -> u8 {
        field << 3 | 1
    }
    const fn bytes(field: u8) -> u8 {
        field << 3 | 2
    }

    /// The first three fields of a `Span` and of a `Link`.
    pub(super) const TRACE_ID: u8 = bytes(1);
    pub(super) const SPAN_ID: u8 = bytes(2);
    pub(super) const TRACE_STATE: u8 = bytes(3);

    pub(super) const SPAN_PARENT: u8 = bytes(4);
    pub(super) const SPAN_NAME: u8 = bytes(5);
    pub(super) const SPAN_KIND: u8 = varint(6);
    pub(super) const SPAN_START: u8 = fixed64(7);
    pub(super) const SPAN_END: u8 = fixed64(8);
    pub(super) const SPAN_ATTRIBUTE: u8 = bytes(9);
    pub(super) const SPAN_DROPPED_ATTRIBUTES: u8 = varint(10);
    pub(super) const SPAN_EVENT: u8 = bytes(11);
    pub(super) const SPAN_DROPPED_EVENTS: u8 = varint(12);
    pub(super) const SPAN_LINK: u8 = bytes(13);
    pub(super) const SPAN_DROPPED_LINKS: u8 = varint(14);
    pub(super) const SPAN_STATUS: u8 = bytes(15);
    /// Field 16, a `fixed32`.
    pub(super) const SPAN_FLAGS: [u8; 2] = [0x85, 0x01];

    pub(super) const EVENT_TIME: u8 = fixed64(1);
    pub(super) const EVENT_NAME: u8 = bytes(2);
    pub(super) const EVENT_ATTRIBUTE: u8 = bytes(3);
    pub(super) const EVENT_DROPPED_ATTRIBUTES: u8 = varint(4);

    pub(super) const LINK_ATTRIBUTE: u8 = bytes(4);
    pub(super) const LINK_DROPPED_ATTRIBUTES: u8 = varint(5);
    /// Field 6, a `fixed32`.
    pub(super) const LINK_FLAGS: u8 = 0x35;

    pub(super) const STATUS_MESSAGE: u8 = bytes(2);
    pub(super) const STATUS_CODE: u8 = varint(3);

    pub(super) const ATTRIBUTE_NAME: u8 = bytes(1);
    pub(super) const ATTRIBUTE_VALUE: u8 = bytes(2);

    pub(super) const VALUE_TEXT: u8 = bytes(1);
    pub(super) const VALUE_BOOL: u8 = varint(2);
    pub(super) const VALUE_INT: u8 = varint(3);
    pub(super) const VALUE_DOUBLE: u8 = fixed64(4);
}

/// The largest length that takes one byte.
const MAX_SHORT_LEN: usize = 0x7f;

/// A destination of ended spans.
pub(crate) trait SpanSink: fmt::Debug + Send + Sync {
    /// Takes one encoded `Span` message. It must not block.
    fn export(&self, span: &[u8]);
}

/// A borrowed attribute value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueRef<'a> {
    Text(&'a str),
    Int(i64),
    Double(f64),
    Bool(bool),
    Other(&'a Value),
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    fn from(value: &'a Value) -> Self {
        match value {
            Value::String(text) => Self::Text(text.as_str()),
            Value::I64(number) => Self::Int(*number),
            Value::F64(number) => Self::Double(*number),
            Value::Bool(flag) => Self::Bool(*flag),
            other => Self::Other(other),
        }
    }
}

/// The fields that every span has once.
pub(crate) struct SpanHeader<'a> {
    pub(crate) context: &'a SpanContext,
    /// [`SpanId::INVALID`] for the root of a trace.
    pub(crate) parent: SpanId,
    pub(crate) is_parent_remote: bool,
    pub(crate) name: &'a str,
    pub(crate) kind: &'a SpanKind,
    pub(crate) unix_nanos: Range<u64>,
    pub(crate) status: &'a Status,
    pub(crate) dropped_attributes: u32,
    pub(crate) dropped_events: u32,
    pub(crate) dropped_links: u32,
}

/// An incomplete `Span` message, which has only length-delimited fields.
#[derive(Debug, Default)]
pub(crate) struct SpanEncoder {
    bytes: Vec<u8>,
    /// A Bloom filter of the attribute names. It saves most searches for a duplicate.
    names: [u64; 4],
}

impl SpanEncoder {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), names: [0; 4] }
    }

    /// Adds an attribute that the span does not have yet.
    pub(crate) fn add(&mut self, name: &str, value: ValueRef<'_>) {
        self.note_name(name.as_bytes());
        put_attribute(&mut self.bytes, key::SPAN_ATTRIBUTE, name, value);
    }

    /// Adds an attribute, or replaces its value.
    pub(crate) fn set(&mut self, name: &str, value: ValueRef<'_>) {
        if let Some(existing) = self.find(name.as_bytes()) {
            self.bytes.drain(existing);
        }
        self.add(name, value);
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.find(name.as_bytes()).is_some()
    }

    /// Copies the attributes of `other` that this span does not have.
    pub(crate) fn add_missing(&mut self, other: &Self) {
        for (name, range) in other.attributes() {
            if self.find(name).is_none() {
                self.note_name(name);
                self.bytes.extend_from_slice(&other.bytes[range]);
            }
        }
    }

    /// Adds an event, whose attributes `describe` writes.
    pub(crate) fn event(
        &mut self,
        name: &str,
        unix_nanos: u64,
        describe: impl FnOnce(&mut EventEncoder<'_>),
    ) {
        let event = open(&mut self.bytes, key::SPAN_EVENT);
        put_fixed64(&mut self.bytes, key::EVENT_TIME, unix_nanos);
        put_bytes(&mut self.bytes, key::EVENT_NAME, name.as_bytes());
        describe(&mut EventEncoder(&mut self.bytes));
        close(&mut self.bytes, event);
    }

    pub(crate) fn link(&mut self, to: &SpanContext, attributes: &[KeyValue], dropped: u32) {
        let bytes = &mut self.bytes;
        let link = open(bytes, key::SPAN_LINK);
        put_context(bytes, to);
        for KeyValue { key: name, value, .. } in attributes {
            put_attribute(bytes, key::LINK_ATTRIBUTE, name.as_str(), value.into());
        }
        put_count(bytes, key::LINK_DROPPED_ATTRIBUTES, dropped);
        bytes.push(key::LINK_FLAGS);
        bytes.extend_from_slice(&flags(to, to.is_remote()));
        close(bytes, link);
    }

    /// Completes the message.
    pub(crate) fn finish(self, header: &SpanHeader<'_>) -> Vec<u8> {
        let mut message = self.bytes;
        let bytes = &mut message;
        put_context(bytes, header.context);
        if header.parent != SpanId::INVALID {
            put_bytes(bytes, key::SPAN_PARENT, &header.parent.to_bytes());
        }
        bytes.extend_from_slice(&key::SPAN_FLAGS);
        bytes.extend_from_slice(&flags(header.context, header.is_parent_remote));
        put_bytes(bytes, key::SPAN_NAME, header.name.as_bytes());
        bytes.extend_from_slice(&[key::SPAN_KIND, kind_number(header.kind)]);
        put_fixed64(bytes, key::SPAN_START, header.unix_nanos.start);
        put_fixed64(bytes, key::SPAN_END, header.unix_nanos.end);
        put_count(bytes, key::SPAN_DROPPED_ATTRIBUTES, header.dropped_attributes);
        put_count(bytes, key::SPAN_DROPPED_EVENTS, header.dropped_events);
        put_count(bytes, key::SPAN_DROPPED_LINKS, header.dropped_links);
        put_status(bytes, header.status);
        message
    }

    fn note_name(&mut self, name: &[u8]) {
        let (word, bit) = filter_position(name);
        self.names[word] |= bit;
    }

    /// The bytes of the attribute `name`.
    fn find(&self, name: &[u8]) -> Option<Range<usize>> {
        let (word, bit) = filter_position(name);
        if self.names[word] & bit == 0 {
            return None;
        }
        let (_, range) = self.attributes().find(|(other, _)| *other == name)?;
        Some(range)
    }

    /// The name of each attribute, and the bytes of its whole field.
    fn attributes(&self) -> impl Iterator<Item = (&[u8], Range<usize>)> {
        let mut position = 0;
        std::iter::from_fn(move || {
            loop {
                let start = position;
                let field = &self.bytes[start..];
                let content = content_range(field)?;
                position += content.end;
                if field[0] == key::SPAN_ATTRIBUTE {
                    let attribute = &field[content];
                    return Some((&attribute[content_range(attribute)?], start..position));
                }
            }
        })
    }
}

/// Writes the attributes of one event.
pub(crate) struct EventEncoder<'a>(&'a mut Vec<u8>);

impl EventEncoder<'_> {
    pub(crate) fn add(&mut self, name: &str, value: ValueRef<'_>) {
        put_attribute(self.0, key::EVENT_ATTRIBUTE, name, value);
    }

    pub(crate) fn add_all(&mut self, attributes: &[KeyValue]) {
        for attribute in attributes {
            self.add(attribute.key.as_str(), (&attribute.value).into());
        }
    }

    /// Copies the attributes of `span`.
    pub(crate) fn add_from(&mut self, span: &SpanEncoder) {
        for (_, range) in span.attributes() {
            self.0.push(key::EVENT_ATTRIBUTE);
            self.0.extend_from_slice(&span.bytes[range.start + 1..range.end]);
        }
    }
}

/// Encodes a span of the SDK.
pub(crate) fn encode(span: &SpanData) -> Vec<u8> {
    let mut encoder = SpanEncoder::with_capacity(1024);
    for attribute in &span.attributes {
        encoder.add(attribute.key.as_str(), (&attribute.value).into());
    }
    for event in span.events.iter() {
        encoder.event(&event.name, unix_nanos(event.timestamp), |encoder| {
            encoder.add_all(&event.attributes);
            put_count(encoder.0, key::EVENT_DROPPED_ATTRIBUTES, event.dropped_attributes_count);
        });
    }
    for link in span.links.iter() {
        encoder.link(&link.span_context, &link.attributes, link.dropped_attributes_count);
    }
    encoder.finish(&SpanHeader {
        context: &span.span_context,
        parent: span.parent_span_id,
        is_parent_remote: span.parent_span_is_remote,
        name: &span.name,
        kind: &span.span_kind,
        unix_nanos: unix_nanos(span.start_time)..unix_nanos(span.end_time),
        status: &span.status,
        dropped_attributes: span.dropped_attributes_count,
        dropped_events: span.events.dropped_count,
        dropped_links: span.links.dropped_count,
    })
}

pub(crate) fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_nanos() as u64)
}

/// The word and the bit of an attribute's name in [`SpanEncoder::names`]. With these factors, the
/// names on the span of a publish or a put do not collide.
fn filter_position(name: &[u8]) -> (usize, u64) {
    let byte = |index: usize| usize::from(name.get(index).copied().unwrap_or_default());
    let len = name.len();
    let hash = len * 3 + byte(0) * 5 + byte(len / 2) * 7 + byte(len.saturating_sub(2));
    (hash / 64 % 4, 1 << (hash % 64))
}

/// The content of the length-delimited field at the start of `bytes`.
fn content_range(bytes: &[u8]) -> Option<Range<usize>> {
    let mut rest = bytes.get(1..)?;
    let len = prost::decode_length_delimiter(&mut rest).ok()?;
    let start = bytes.len() - rest.len();
    Some(start..start + len)
}

fn put_attribute(bytes: &mut Vec<u8>, field: u8, name: &str, value: ValueRef<'_>) {
    /// The key and the length of the name, of the value and of its text.
    const OVERHEAD: usize = 6;
    if let ValueRef::Text(text) = value
        && OVERHEAD + name.len() + text.len() <= MAX_SHORT_LEN
    {
        // Most attributes are short texts, whose lengths are known in advance.
        let name_len = name.len() as u8;
        let text_len = text.len() as u8;
        let len = OVERHEAD as u8 + name_len + text_len;
        bytes.extend_from_slice(&[field, len, key::ATTRIBUTE_NAME, name_len]);
        bytes.extend_from_slice(name.as_bytes());
        bytes.extend_from_slice(&[key::ATTRIBUTE_VALUE, text_len + 2, key::VALUE_TEXT, text_len]);
        bytes.extend_from_slice(text.as_bytes());
        return;
    }
    let attribute = open(bytes, field);
    put_bytes(bytes, key::ATTRIBUTE_NAME, name.as_bytes());
    let any_value = open(bytes, key::ATTRIBUTE_VALUE);
    match value {
        ValueRef::Text(text) => put_bytes(bytes, key::VALUE_TEXT, text.as_bytes()),
        ValueRef::Int(number) => put_varint(bytes, key::VALUE_INT, number.cast_unsigned()),
        ValueRef::Double(number) => put_fixed64(bytes, key::VALUE_DOUBLE, number.to_bits()),
        ValueRef::Bool(flag) => bytes.extend_from_slice(&[key::VALUE_BOOL, flag.into()]),
        ValueRef::Other(value) => bytes.extend(AnyValue::from(value.clone()).encode_to_vec()),
    }
    close(bytes, any_value);
    close(bytes, attribute);
}

fn put_context(bytes: &mut Vec<u8>, context: &SpanContext) {
    put_bytes(bytes, key::TRACE_ID, &context.trace_id().to_bytes());
    put_bytes(bytes, key::SPAN_ID, &context.span_id().to_bytes());
    let state = context.trace_state().header();
    if !state.is_empty() {
        put_bytes(bytes, key::TRACE_STATE, state.as_bytes());
    }
}

fn put_status(bytes: &mut Vec<u8>, status: &Status) {
    const OK: u8 = 1;
    const ERROR: u8 = 2;
    let message = open(bytes, key::SPAN_STATUS);
    match status {
        Status::Unset => (),
        Status::Ok => bytes.extend_from_slice(&[key::STATUS_CODE, OK]),
        Status::Error { description } => {
            put_bytes(bytes, key::STATUS_MESSAGE, description.as_bytes());
            bytes.extend_from_slice(&[key::STATUS_CODE, ERROR]);
        }
    }
    close(bytes, message);
}

/// OTLP's `SpanFlags`: the trace flags, and whether the parent or the linked span is remote.
fn flags(context: &SpanContext, is_remote: bool) -> [u8; 4] {
    const HAS_IS_REMOTE: u32 = 0x100;
    const IS_REMOTE: u32 = 0x200;
    let remote = if is_remote { IS_REMOTE } else { 0 };
    (u32::from(context.trace_flags().to_u8()) | HAS_IS_REMOTE | remote).to_le_bytes()
}

const fn kind_number(kind: &SpanKind) -> u8 {
    match kind {
        SpanKind::Internal => 1,
        SpanKind::Server => 2,
        SpanKind::Client => 3,
        SpanKind::Producer => 4,
        SpanKind::Consumer => 5,
    }
}

#[inline]
fn put_bytes(bytes: &mut Vec<u8>, field: u8, content: &[u8]) {
    let start = open(bytes, field);
    bytes.extend_from_slice(content);
    close(bytes, start);
}

#[inline]
fn put_fixed64(bytes: &mut Vec<u8>, field: u8, number: u64) {
    bytes.push(field);
    bytes.extend_from_slice(&number.to_le_bytes());
}

fn put_varint(bytes: &mut Vec<u8>, field: u8, number: u64) {
    bytes.push(field);
    encode_varint(number, bytes);
}

/// Writes a count, unless it has the default value.
#[inline]
fn put_count(bytes: &mut Vec<u8>, field: u8, count: u32) {
    if count > 0 {
        put_varint(bytes, field, count.into());
    }
}

/// Starts a length-delimited field with one byte for its length. Returns the start of its content.
#[inline]
fn open(bytes: &mut Vec<u8>, field: u8) -> usize {
    bytes.extend_from_slice(&[field, 0]);
    bytes.len()
}

/// Writes the length of the field whose content begins at `start`.
#[inline]
fn close(bytes: &mut Vec<u8>, start: usize) {
    let len = bytes.len() - start;
    if len <= MAX_SHORT_LEN {
        bytes[start - 1] = len as u8;
    } else {
        close_long(bytes, start, len);
    }
}

/// Moves the content to make space for a length of several bytes.
fn close_long(bytes: &mut Vec<u8>, start: usize, len: usize) {
    let shift = prost::length_delimiter_len(len) - 1;
    bytes.resize(start + shift + len, 0);
    bytes.copy_within(start..start + len, start + shift);
    encode_varint(len as u64, &mut &mut bytes[start - 1..]);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use opentelemetry::trace::{Event, Link, TraceFlags, TraceId, TraceState};
    use opentelemetry::{Array, InstrumentationScope};
    use opentelemetry_proto::tonic::trace::v1::Span;
    use opentelemetry_sdk::trace::{SpanEvents, SpanLinks};

    use super::*;

    fn context(span_id: u64, is_remote: bool) -> SpanContext {
        let state = TraceState::from_key_value([("vendor", "a")]).unwrap();
        SpanContext::new(TraceId::from(7), span_id.into(), TraceFlags::SAMPLED, is_remote, state)
    }

    fn span_data(text_len: usize, kind: SpanKind, status: Status) -> SpanData {
        let attributes = vec![
            KeyValue::new("text", "ä".repeat(text_len / 2) + &"x".repeat(text_len % 2)),
            KeyValue::new("negative", -1),
            KeyValue::new("zero", 0),
            KeyValue::new("double", 0.5),
            KeyValue::new("flag", false),
            KeyValue::new("list", Value::Array(Array::I64(vec![1, 2]))),
        ];
        let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let mut events = SpanEvents::default();
        events.events.push(Event::new("retry", time(2), attributes.clone(), 3));
        events.dropped_count = 4;
        let mut links = SpanLinks::default();
        links.links.push(Link::new(context(3, true), attributes.clone(), 5));
        links.dropped_count = 300;
        SpanData {
            span_context: context(1, false),
            parent_span_id: (text_len as u64 % 2).into(),
            parent_span_is_remote: text_len.is_multiple_of(3),
            span_kind: kind,
            name: "publish".into(),
            start_time: time(1),
            end_time: time(3),
            attributes,
            dropped_attributes_count: 2,
            events,
            links,
            status,
            instrumentation_scope: InstrumentationScope::default(),
        }
    }

    #[test]
    fn encoded_span_equals_library_conversion_at_every_length_boundary() {
        use SpanKind::{Client, Consumer, Internal, Producer, Server};
        let kinds = [Internal, Server, Client, Producer, Consumer];
        let statuses = [Status::Unset, Status::Ok, Status::error("disk full")];
        for text_len in (0..140).chain(16_250..16_400) {
            let kind = kinds[text_len % kinds.len()].clone();
            let span = span_data(text_len, kind, statuses[text_len % statuses.len()].clone());
            let decoded = Span::decode(encode(&span).as_slice()).unwrap();
            assert_eq!(decoded, Span::from(span), "{text_len}");
        }
    }

    #[test]
    fn attribute_has_one_value_after_replacement_and_merge() {
        let long = "x".repeat(200);
        let mut span = SpanEncoder::default();
        span.add("route", ValueRef::Text(&long));
        span.event("route", 1, |event| event.add("system", ValueRef::Int(0)));
        span.add("system", ValueRef::Int(1));
        span.set("route", ValueRef::Int(2));
        let mut step = SpanEncoder::default();
        step.add("system", ValueRef::Int(3));
        step.add("offset", ValueRef::Int(4));
        span.add_missing(&step);

        let decoded = Span::decode(span.bytes.as_slice()).unwrap();
        let actual =
            decoded.attributes.into_iter().map(|attribute| (attribute.key, attribute.value));
        let expected = [("system", 1), ("route", 2), ("offset", 4)]
            .map(|(name, number)| (name.to_owned(), Some(AnyValue::from(Value::I64(number)))));
        assert_eq!(actual.collect::<Vec<_>>(), expected);
        assert_eq!(decoded.events.len(), 1);
    }
}
