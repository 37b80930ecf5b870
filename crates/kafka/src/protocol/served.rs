//! Version negotiation: a server lists the versions that it serves, and rejects all others.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::apis::api_versions::{ApiVersion, ApiVersionsResponse};
use super::{ApiKey, Request, RequestHeader};
use crate::wire::Reader;
use crate::{DecodeError, ErrorCode};

/// The APIs that a server serves, with their versions.
#[derive(Clone, Copy, Debug)]
pub struct ServedApis(&'static [(ApiKey, RangeInclusive<i16>)]);

impl ServedApis {
    /// Each range must lie within the [declared versions](ApiKey::versions) of its API.
    #[must_use]
    pub const fn new(apis: &'static [(ApiKey, RangeInclusive<i16>)]) -> Self {
        Self(apis)
    }

    #[must_use]
    pub fn serves(&self, api: ApiKey, version: i16) -> bool {
        self.0.iter().any(|(served, versions)| *served == api && versions.contains(&version))
    }

    /// Returns `None` if no version of the API is served.
    #[must_use]
    pub fn versions(&self, api: ApiKey) -> Option<RangeInclusive<i16>> {
        self.0.iter().find(|(served, _)| *served == api).map(|(_, versions)| versions.clone())
    }

    /// Decodes a request of a served version, or any `ApiVersions` request. `frame` has no length
    /// prefix.
    pub fn decode(&self, frame: &Bytes) -> Result<(RequestHeader, Request), DecodeError> {
        let mut reader = Reader::new(frame);
        let mut header = RequestHeader::read_untagged(&mut reader)?;
        let version = header.request_api_version;
        let api = ApiKey::from_number(header.request_api_key).ok_or(header.unsupported())?;
        let request = if api == ApiKey::ApiVersions {
            // The client must learn the served versions even if its request is from a later Kafka.
            let known_version = version.min(*api.versions().end());
            let request = header.read_request(&mut reader, api, known_version);
            request.unwrap_or_else(|_| Request::default_of(api))
        } else if self.serves(api, version) {
            header.read_request(&mut reader, api, version)?
        } else {
            return Err(header.unsupported());
        };
        Ok((header, request))
    }

    /// Returns the response to an `ApiVersions` request of this version.
    #[must_use]
    pub fn api_versions_response(&self, version: i16) -> ApiVersionsResponse {
        let mut response = ApiVersionsResponse::default();
        if !self.serves(ApiKey::ApiVersions, version) {
            response.error_code = ErrorCode::UnsupportedVersion.into();
        }
        for (api, versions) in self.0 {
            let entry = ApiVersion::default()
                .api_key(api.number())
                .min_version(*versions.start())
                .max_version(*versions.end());
            response.api_keys.push(entry);
        }
        response
    }
}
