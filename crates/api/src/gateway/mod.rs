//! Wire types of the gateway: calls, methods, routes and what it knows of its upstreams.
//!
//! Paths are axum patterns. A name that fails its check is a 400 before anything else is looked
//! at.

mod methods;
mod name;
mod policy;
mod routes;
mod rpc;
mod services;
mod upstreams;

pub use methods::{HttpMethod, MethodList, MethodSpec, MethodView, default_timeout_ms};
pub use name::{InvalidName, Name};
pub use policy::{Balance, BreakerSpec, RateKey, RateLimitSpec, RoutePolicy};
pub use routes::{
    Cors, HeaderChanges, Mirror, Protocol, Redirect, Rewrite, RouteList, RouteMatch, RouteSource,
    RouteSpec, RouteView, Share,
};
pub use rpc::{MAX_CALLS, RpcId, RpcPending, RpcRequest, RpcResponse, RpcStatus};
pub use services::{InstanceView, ServiceList, ServiceView};
pub use upstreams::{
    AvailabilityList, AvailabilityView, BreakerState, EndpointHealth, EndpointSource, EndpointView,
    OutageView, PoolView, UpstreamList, UpstreamView,
};

/// Calls one method.
pub const RPC: &str = "/v1/rpc";
/// The answer of an asynchronous call.
pub const RPC_CALL: &str = "/v1/rpc/{id}";
/// All methods, built-in ones too.
pub const METHODS: &str = "/v1/methods";
/// One registered method.
pub const METHOD: &str = "/v1/methods/{name}";
/// All user routes.
pub const ROUTES: &str = "/v1/routes";
/// One user route.
pub const ROUTE: &str = "/v1/routes/{name}";
/// Every endpoint the gateway may call, with what it thinks of it.
pub const UPSTREAMS: &str = "/v1/upstreams";
/// How reliable services were.
pub const AVAILABILITY: &str = "/v1/availability";
/// What is registered in the coordinator.
pub const SERVICES: &str = "/v1/services";

/// Where registered methods are kept in the coordinator.
pub const METHOD_KEYS: &str = "quartet/methods/";
/// Where user routes are kept in the coordinator.
pub const ROUTE_KEYS: &str = "quartet/routes/";
/// Where gateways say in the coordinator how much of shared rate limits their clients ask for.
pub const WANT_KEYS: &str = "quartet/wants/";
/// Where service instances are kept in the coordinator: `<service>/<instance>` follows.
pub const SERVICE_KEYS: &str = "quartet/services/";

/// The key in `meta` of a registered instance under which it says at which path it tells whether it is
/// well. Gateways ask there every five seconds.
pub const HEALTH_PATH: &str = "health_path";

/// The key in `meta` of a registered instance under which it says that it speaks `http2`.
pub const PROTOCOL: &str = "protocol";

/// The key in `meta` of a registered instance under which it says that it speaks TLS: `https`.
pub const SCHEME: &str = "scheme";

/// The key in `meta` of a registered instance under which it says where it is. Gateways prefer instances of
/// their own zone, and those that are in none.
pub const ZONE: &str = "zone";

/// Longest name of a method, route or service, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// Longest path of a method, path prefix of a route or URL of an endpoint, in bytes.
pub const MAX_PATH_BYTES: usize = 2048;
/// Longest timeout a method or route may ask for: by default no request takes longer than this
/// (`limits.request_timeout_seconds`).
pub const MAX_TIMEOUT_MS: u64 = 120_000;
/// Most repeats a route may ask for.
pub const MAX_RETRIES: u32 = 5;
/// Most endpoints one route may name.
pub const MAX_ENDPOINTS: usize = 64;
/// Most header fields that one route may ask for, set or remove, each.
pub const MAX_FIELDS: usize = 16;
/// Most services that share a route's requests beside its own.
pub const MAX_SHARES: usize = 16;
/// The most that such a service may weigh.
pub const MAX_WEIGHT: u32 = 1_000_000;
