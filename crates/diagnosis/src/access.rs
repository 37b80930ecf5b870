//! The choice between the gateway and the nodes as the target of a query.

/// The route for queries that any node of a service can serve.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Through the gateway at this URL. It works when the caller cannot reach the nodes.
    Gateway(&'a str),
    /// To the first node that is ready. It leaves the gateway's counters and breakers unchanged.
    Direct,
}
