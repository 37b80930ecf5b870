//! HTTP message handling that needs no gateway state: validation, headers, bodies and gRPC status.

pub(crate) mod body;
pub(crate) mod claims;
pub(crate) mod compression;
pub(crate) mod cookies;
pub(crate) mod cors;
pub(crate) mod error_cause;
pub(crate) mod fixed_response;
pub(crate) mod grpc;
pub(crate) mod headers;
pub(crate) mod request_body;
pub(crate) mod rewrite;
pub(crate) mod spelling;
pub(crate) mod target;
pub(crate) mod trusted_proxies;
pub(crate) mod upload;
pub(crate) mod websocket;
