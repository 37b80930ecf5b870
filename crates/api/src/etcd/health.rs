//! Messages of the gRPC health checking protocol, `grpc.health.v1`. They have no JSON form.

use super::codec::{Enum, proto_enum};

/// Request for the status of a service.
#[derive(Clone, Debug, Default)]
pub struct HealthCheckRequest {
    /// Service name. The empty name stands for the whole server.
    pub service: String,
}

/// The status of a service.
#[derive(Clone, Copy, Debug, Default)]
pub struct HealthCheckResponse {
    /// The status.
    pub status: Enum<ServingStatus>,
}

proto_enum! {
    /// Status of a gRPC service.
    ServingStatus {
        Unknown = "UNKNOWN",
        Serving = "SERVING",
        NotServing = "NOT_SERVING",
        ServiceUnknown = "SERVICE_UNKNOWN",
    }
}
