//! Requests and responses as structs with Kafka's field names, for both directions.
//!
//! Each module of [`apis`] declares the messages of one API once: the versions of each field, its
//! default, its nullability and its tag. The decoder and the encoder follow from that declaration.
//! A server decodes with [`ServedApis::decode`], and responds with [`RequestHeader::encode_response`].
//!
//! Later versions of Kafka add fields, so every struct is `#[non_exhaustive]`. Start with its default,
//! which is Kafka's except that a nullable field is null, and call the setters:
//!
//! ```
//! use kafka::protocol::apis::heartbeat::HeartbeatResponse;
//! use kafka::protocol::{Response, ResponseHeader};
//! use kafka::ErrorCode;
//!
//! let heartbeat = HeartbeatResponse::default().error_code(ErrorCode::RebalanceInProgress.into());
//! let header = ResponseHeader::default().correlation_id(7);
//! let frame = Response::from(heartbeat).encode(&header, 0).concat();
//! assert_eq!(frame, [0, 0, 0, 6, 0, 0, 0, 7, 0, 27]);
//! ```
//!
//! The encoder omits the fields that a version does not have, so a server can set all of them.

mod api;
pub mod apis;
mod frame;
mod names;
mod served;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::codec::{Float64, Records, ResponseCode, TaggedField, Uuid};
pub use api::{ApiKey, Request, Response};
pub use frame::{RequestHeader, ResponseHeader};
pub use names::api_name;
pub use served::ServedApis;
