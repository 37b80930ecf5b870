//! Cluster health checks, shared by `quartet doctor` and the gateway's dashboard.
//!
//! [`Survey::collect`] starts from the state of one gateway and queries every node that the gateway
//! knows. [`Survey::findings`] evaluates the responses without further I/O.
//!
//! **Invariant:** nodes are queried concurrently, so the number of unresponsive nodes does not
//! affect the duration of a survey.
//! **Invariant:** the caller's token goes only to Quartet's own services, never to a user's service.

mod checks;
mod fetcher;
mod finding;
mod node;
mod survey;

pub use fetcher::{Fetcher, describe};
pub use finding::Finding;
pub use node::{Check, NodeReport, NodeStatus, Nodes, Readiness, SERVICES, Target};
pub use survey::{Access, GatewayState, Survey};
