//! The gateway's view of the coordinator's service registry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A registered instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstanceView {
    /// Name of the instance.
    pub instance: String,
    /// Host name or IP address.
    pub address: String,
    /// TCP port.
    pub port: u16,
    /// Free-form tags.
    #[serde(default)]
    pub tags: Vec<String>,
    /// Free-form metadata. The gateway reads the keys `health_path`, `protocol`, `scheme` and
    /// `zone`.
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
}

/// A service registered in the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceView {
    /// Name of the service.
    pub service: String,
    /// Instances sorted by name.
    pub instances: Vec<InstanceView>,
}

/// The gateway's view of the service registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceList {
    /// True if the gateway is connected to the coordinator. If false, `services` is the last known
    /// state.
    pub connected: bool,
    /// Services sorted by name.
    pub services: Vec<ServiceView>,
}
