//! Wire types of the gateway: RPC calls and methods, routes, and upstream status.
//!
//! Paths are axum route patterns. An invalid name is rejected with 400 before any other validation.

pub mod latest;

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
/// Fetches the result of an asynchronous call.
pub const RPC_CALL: &str = "/v1/rpc/{id}";
/// All methods, including built-in ones.
pub const METHODS: &str = "/v1/methods";
/// One registered method.
pub const METHOD: &str = "/v1/methods/{name}";
/// All user routes.
pub const ROUTES: &str = "/v1/routes";
/// One user route.
pub const ROUTE: &str = "/v1/routes/{name}";
/// All sites.
pub const SITES: &str = "/v1/sites";
/// One site.
pub const SITE: &str = "/v1/sites/{host}";
/// Lists all upstream endpoints with their health.
pub const UPSTREAMS: &str = "/v1/upstreams";
/// Reports the availability of each service.
pub const AVAILABILITY: &str = "/v1/availability";
/// Lists the services that are registered in the coordinator.
pub const SERVICES: &str = "/v1/services";

/// Coordinator key prefix of registered methods.
pub const METHOD_KEYS: &str = "quartet/methods/";
/// Coordinator key prefix of user routes.
pub const ROUTE_KEYS: &str = "quartet/routes/";
/// Coordinator key prefix of sites.
pub const SITE_KEYS: &str = "quartet/sites/";
/// Coordinator key prefix under which each gateway publishes its demand for shared rate limits.
pub const WANT_KEYS: &str = "quartet/wants/";
/// Coordinator key prefix of service instances. `<service>/<instance>` follows it.
pub const SERVICE_KEYS: &str = "quartet/services/";

/// Instance metadata key: the health check path, which gateways poll every 5 seconds.
pub const HEALTH_PATH: &str = "health_path";

/// Instance metadata key: the URL of the API and the probes of a gateway that has `admin_listen`.
pub const ADMIN_URL: &str = "quartet_admin_url";

/// Instance metadata key: `http2` if the instance uses HTTP/2.
pub const PROTOCOL: &str = "protocol";

/// Instance metadata key: `https` if the instance uses TLS.
pub const SCHEME: &str = "scheme";

/// Instance metadata key: the instance's zone. A gateway prefers instances in its own zone and
/// instances without a zone.
pub const ZONE: &str = "zone";

/// Maximum length of a method, route or service name, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum length of a method path, route path prefix or endpoint URL, in bytes.
pub const MAX_PATH_BYTES: usize = 2048;
/// Maximum timeout of a method. It equals the default of `limits.request_timeout_seconds`.
pub const MAX_TIMEOUT_MS: u64 = 120_000;
/// Maximum number of retries that a route may configure.
pub const MAX_RETRIES: u32 = 5;
/// Maximum number of endpoints of a route.
pub const MAX_ENDPOINTS: usize = 64;
/// Maximum number of headers that a route matches, sets or removes, each.
pub const MAX_FIELDS: usize = 16;
/// Maximum number of additional services in a route's traffic split.
pub const MAX_SHARES: usize = 16;
/// Maximum weight of a service in a traffic split.
pub const MAX_WEIGHT: u32 = 1_000_000;
