//! Whole messages: a length, a header and a body.
//!
//! The decoders take a frame without its length, and ignore bytes after the body, as Kafka does. The
//! encoders return the parts of a frame with its length. Records are separate parts, so that they are
//! not copied.

use bytes::Bytes;

use super::{ApiKey, Request, Response};
use crate::codec::layout::{read_tagged_fields, write_tagged_fields};
use crate::codec::{self, Value as _, structs};
use crate::wire::{Decoded, Format, Reader, Writer};
use crate::{DecodeError, ErrorCode};

structs! {
    /// The header of a request.
    pub struct RequestHeader {
        request_api_key: i16,
        request_api_version: i16,
        correlation_id: i32,
        client_id: Option<String>,
    }

    /// The header of a response.
    pub struct ResponseHeader {
        /// That of the request.
        correlation_id: i32,
    }
}

impl RequestHeader {
    /// Reads the fields other than the tagged ones. They have the same encoding in every version, so
    /// that a broker can identify a request whose version it does not know.
    pub(crate) fn read_untagged(reader: &mut Reader<'_>) -> Decoded<Self> {
        codec::read(reader)
    }

    /// Decodes the header of any request, without its tagged fields. `frame` has no length prefix.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        Self::read_untagged(&mut Reader::new(frame))
    }

    /// Reads the tagged fields of the header, and then the body in `version`.
    pub(super) fn read_request(
        &mut self,
        reader: &mut Reader<'_>,
        api: ApiKey,
        version: i16,
    ) -> Decoded<Request> {
        reader.format = api.format(version);
        if reader.format.is_flexible {
            read_tagged_fields(reader, &[], &mut [], &mut self.unknown_tagged_fields)?;
        }
        let mut request = Request::default_of(api);
        request.body_mut().read(reader)?;
        Ok(request)
    }

    pub(super) const fn unsupported(&self) -> DecodeError {
        DecodeError::Unsupported { key: self.request_api_key, version: self.request_api_version }
    }

    /// Encodes the response to this request.
    #[must_use]
    pub fn encode_response(&self, response: &Response) -> Vec<Bytes> {
        let version = match response {
            // The client is newer than the broker, and version 0 is the one that both know (KIP-511).
            Response::ApiVersions(body) if body.error_code == ErrorCode::UnsupportedVersion => 0,
            _ => self.request_api_version,
        };
        response.encode(&ResponseHeader::default().correlation_id(self.correlation_id), version)
    }
}

impl Request {
    /// Decodes a request of any declared version.
    pub fn decode(frame: &Bytes) -> Result<(RequestHeader, Self), DecodeError> {
        let mut reader = Reader::new(frame);
        let mut header = RequestHeader::read_untagged(&mut reader)?;
        let version = header.request_api_version;
        let api = ApiKey::from_number(header.request_api_key)
            .filter(|api| api.versions().contains(&version))
            .ok_or(header.unsupported())?;
        let request = header.read_request(&mut reader, api, version)?;
        Ok((header, request))
    }

    /// Returns the header for sending this request in `version`.
    #[must_use]
    pub fn header(&self, version: i16) -> RequestHeader {
        RequestHeader::default().request_api_key(self.api().number()).request_api_version(version)
    }

    /// Encodes the request in the version that `header` names.
    #[must_use]
    pub fn encode(&self, header: &RequestHeader) -> Vec<Bytes> {
        let mut writer = Writer::for_frame();
        header.write(&mut writer);
        writer.format = self.api().format(header.request_api_version);
        if writer.format.is_flexible {
            write_tagged_fields(&mut writer, &[], &header.unknown_tagged_fields);
        }
        self.body().write(&mut writer);
        writer.into_frame()
    }
}

/// Returns the format of a response's header. That of `ApiVersions` is never flexible, because the
/// client reads it before it knows the broker's versions.
fn response_header_format(api: ApiKey, version: i16) -> Format {
    if api == ApiKey::ApiVersions { Format::default() } else { api.format(version) }
}

impl Response {
    /// Decodes the response to a request of this API and version.
    pub fn decode(
        frame: &Bytes,
        api: ApiKey,
        version: i16,
    ) -> Result<(ResponseHeader, Self), DecodeError> {
        if !api.versions().contains(&version) {
            return Err(DecodeError::Unsupported { key: api.number(), version });
        }
        let mut reader = Reader::new(frame);
        reader.format = response_header_format(api, version);
        let header = codec::read(&mut reader)?;
        reader.format = api.format(version);
        let mut response = Self::default_of(api);
        response.body_mut().read(&mut reader)?;
        Ok((header, response))
    }

    /// Encodes the response in `version`.
    #[must_use]
    pub fn encode(&self, header: &ResponseHeader, version: i16) -> Vec<Bytes> {
        let mut writer = Writer::for_frame();
        writer.format = response_header_format(self.api(), version);
        header.write(&mut writer);
        writer.format = self.api().format(version);
        self.body().write(&mut writer);
        writer.into_frame()
    }
}
