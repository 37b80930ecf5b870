//! The two protocols of the etcd-compatible API.

/// The protocol of a request, which determines how its messages and errors are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::handlers) enum Protocol {
    /// JSON over HTTP.
    Json,
    /// Protobuf over gRPC.
    Grpc,
}

impl Protocol {
    /// Returns the protocol of a routed request. The content type does not decide, because `/v3`
    /// ignores it. Only the paths of gRPC methods contain a package name.
    pub(super) fn of_path(path: &str) -> Self {
        if path.contains('.') { Self::Grpc } else { Self::Json }
    }
}
