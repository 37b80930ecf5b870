//! HTTP header names and media types. The names are in lowercase, as HTTP/2 requires.

/// Trace ID of the request, as 32 hex digits. Every response has it, even if the request was not
/// traced.
pub const TRACE_ID: &str = "x-trace-id";
/// Name of the node that responded. Every response has it.
pub const NODE: &str = "x-quartet-node";
/// Remaining time of the client's deadline, in milliseconds. Each hop forwards what is left.
pub const DEADLINE_MS: &str = "x-deadline-ms";
/// Request timeout in a human-friendly form: `2` (seconds), `1.5`, `500ms` or `2s`.
pub const REQUEST_TIMEOUT: &str = "x-request-timeout";
/// Request timeout in gRPC's form: up to 8 digits and one of the units `H M S m u n`.
pub const GRPC_TIMEOUT: &str = "grpc-timeout";
/// Idempotency key. A retry with the same key returns the result of the first request.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Attempt number of a request, starting at 1. Later hops do not retry a request that is already a
/// retry.
pub const ATTEMPT: &str = "x-attempt";
/// Marks a request that a gateway has mirrored. Its response is discarded.
pub const MIRRORED: &str = "x-mirrored";
/// Marks a request that a peer has forwarded. It is never forwarded again.
pub const FORWARDED_BY: &str = "x-quartet-forwarded-by";
/// Marks the request of a health check. Peer listeners reject it, because clients choose its URL.
pub const HEALTH_CHECK: &str = "x-quartet-health-check";
/// Marks the response to `/livez` of a node that has no tokens file and is configured as `insecure`. A
/// gateway on a public address may forward requests to such a node.
pub const INSECURE: &str = "x-quartet-insecure";
/// Marks a request that a gateway on a public address forwards over loopback. The value is the port to
/// which it connects. A node that serves this port without authentication rejects the request.
pub const PUBLIC: &str = "x-quartet-public";
/// The W3C trace context of the caller.
pub const TRACEPARENT: &str = "traceparent";
/// Vendor state that travels with [`TRACEPARENT`].
pub const TRACESTATE: &str = "tracestate";
/// ID of the event after which an SSE stream resumes.
pub const LAST_EVENT_ID: &str = "last-event-id";

/// Gateway: the comma-separated top-level fields of a route that a `PUT` or `PATCH` replaces. The other
/// fields keep their values.
pub const REPLACE_FIELDS: &str = "x-replace-fields";

/// Broker: ordering key of a message, which selects its partition.
pub const KEY: &str = "x-key";
/// Broker: prefix of headers that are stored as message attributes.
pub const ATTRIBUTE_PREFIX: &str = "x-attr-";
/// Broker: prefix of CloudEvents headers, which are stored as message attributes.
pub const CLOUD_EVENT_PREFIX: &str = "ce-";
/// Broker: priority in a queue; higher is delivered first.
pub const PRIORITY: &str = "x-priority";
/// Broker: milliseconds before a queued message may be delivered.
pub const DELAY_MS: &str = "x-delay-ms";
/// Broker: milliseconds after which an undelivered message expires.
pub const TTL_MS: &str = "x-ttl-ms";
/// Broker: deduplication ID of a message.
pub const DEDUP_ID: &str = "x-dedup-id";
/// Broker: correlation ID, by which a message can be looked up.
pub const CORRELATION_ID: &str = "x-correlation-id";
/// Broker: messages of one group are delivered in order, to one consumer at a time.
pub const GROUP: &str = "x-group";
/// Broker: ID of an idempotent producer. It is sent with [`PRODUCER_EPOCH`] and [`PRODUCER_SEQ`].
pub const PRODUCER_ID: &str = "x-producer-id";
/// Broker: epoch of the producer instance. A newer epoch fences older ones.
pub const PRODUCER_EPOCH: &str = "x-producer-epoch";
/// Broker: sequence number of the request within the epoch, starting at 0. In the response to a
/// duplicate, the highest sequence number accepted.
pub const PRODUCER_SEQ: &str = "x-producer-seq";

/// Coordinator: the remaining seconds of the leases in a page of keys, as `ID=SECONDS,…`.
pub const LEASE_TTL: &str = "x-lease-ttl";
/// Replica: session token, the newest position (`<epoch>:<index>`) that a session has observed.
pub const SESSION: &str = "x-session";
/// Replica: number of nodes that had acknowledged the write when the response was sent.
pub const ACKED_BY: &str = "x-acked-by";
/// Replica: replication lag of the responding node, in milliseconds.
pub const LAG_MS: &str = "x-lag-ms";
/// Replica: `false` if a read returned data that no quorum has acknowledged yet, and that may still
/// be lost.
pub const COMMITTED: &str = "x-committed";
/// Replica: the node that served a read.
pub const SERVED_BY: &str = "x-served-by";
/// Replica: `primary` or `replica`.
pub const ROLE: &str = "x-role";

/// Replica: the hash slots that a page of keys covers completely. Used only between nodes.
pub const SLOTS: &str = "x-quartet-slots";

/// Media type of problem documents (RFC 9457).
pub const PROBLEM_JSON: &str = "application/problem+json";
/// Media type of batches: one JSON value per line.
pub const NDJSON: &str = "application/x-ndjson";
/// Media type of server-sent events.
pub const EVENT_STREAM: &str = "text/event-stream";
