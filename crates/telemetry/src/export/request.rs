//! Builds an `ExportTraceServiceRequest` around spans that are already encoded.

use bytes::{BufMut, Bytes, BytesMut};
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource as OtlpResource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_sdk::Resource;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

/// The numbers of the fields that nest a span in a request.
const RESOURCE_SPANS: u32 = 1;
const SCOPE_SPANS: u32 = 2;
const SPANS: u32 = 2;

/// The largest size of a field's key and length.
const MAX_PREFIX_BYTES: usize = 11;

/// Appends a span to the encoded spans of a batch. Returns the number of bytes that it added.
pub(super) fn append_span(spans: &mut Vec<u8>, span: &[u8]) -> usize {
    let before = spans.len();
    put_prefix(spans, SPANS, span.len());
    spans.extend_from_slice(span);
    spans.len() - before
}

/// The encoded resource and scope, which every request repeats.
#[derive(Debug)]
pub(super) struct RequestTemplate {
    resource: Vec<u8>,
    scope: Vec<u8>,
}

impl RequestTemplate {
    pub(super) fn new(resource: &Resource) -> Self {
        let attributes = ResourceAttributesWithSchema::from(resource).attributes.0;
        let resource = Some(OtlpResource { attributes, ..OtlpResource::default() });
        let name = super::SCOPE.to_owned();
        let scope = Some(InstrumentationScope { name, ..InstrumentationScope::default() });
        Self {
            resource: ResourceSpans { resource, ..ResourceSpans::default() }.encode_to_vec(),
            scope: ScopeSpans { scope, ..ScopeSpans::default() }.encode_to_vec(),
        }
    }

    /// Builds the request for `spans`. `buffer` reclaims its memory once the result is dropped.
    pub(super) fn build(&self, spans: &[u8], buffer: &mut BytesMut) -> Bytes {
        let scope_len = self.scope.len() + spans.len();
        let scope_field_len = 1 + prost::length_delimiter_len(scope_len) + scope_len;
        let resource_len = self.resource.len() + scope_field_len;
        buffer.reserve(MAX_PREFIX_BYTES + resource_len);
        put_prefix(buffer, RESOURCE_SPANS, resource_len);
        buffer.extend_from_slice(&self.resource);
        put_prefix(buffer, SCOPE_SPANS, scope_len);
        buffer.extend_from_slice(&self.scope);
        buffer.extend_from_slice(spans);
        buffer.split().freeze()
    }
}

fn put_prefix(buffer: &mut impl BufMut, field: u32, len: usize) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}
