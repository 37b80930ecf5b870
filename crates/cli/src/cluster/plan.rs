//! Selects the processes of a local cluster.

use anyhow::bail;

use super::listeners::{Api, Listener};
use super::{Node, Service};

/// The level of detail of a local cluster's traces, which a person reads in Jaeger.
pub(crate) const DEFAULT_TRACE_DETAIL: &str = "compact";

/// The validated set of processes to run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: Vec<Node>,
    /// The OTLP endpoint. It is written to the configuration files, so that a process that is
    /// started manually also exports traces.
    pub(crate) otlp: Option<String>,
    /// `telemetry.detail`, if the command line sets it. See [`DEFAULT_TRACE_DETAIL`].
    pub(crate) trace_detail: Option<String>,
    /// The Consul, Kafka, AMQP, NATS and Redis listeners.
    pub(crate) listeners: Vec<Listener>,
}

impl Plan {
    /// Plans `nodes` (1 or 3) nodes per service and one gateway. `replicas` overrides the count for
    /// the replica service, and a non-empty `only` selects the services.
    pub fn new(nodes: u16, replicas: Option<u16>, only: &[Service]) -> anyhow::Result<Self> {
        if nodes != 1 && nodes != 3 {
            bail!("--nodes must be 1 or 3, not {nodes}");
        }
        let replicas = replicas.unwrap_or(nodes);
        let nodes = Node::all()
            .filter(|node| only.is_empty() || only.contains(&node.service))
            .filter(|node| match node.service {
                Service::Replica => node.number <= replicas,
                Service::Coordinator | Service::Broker => node.number <= nodes,
                Service::Gateway => node.number == 1,
            })
            .collect();
        Ok(Self { nodes, otlp: None, trace_detail: None, listeners: Vec::new() })
    }

    /// Returns the `host:port` of a node's listener, if that is enabled.
    pub(crate) fn listener_address(&self, node: Node, api: Api) -> Option<&str> {
        let listener =
            self.listeners.iter().find(|listener| listener.node == node && listener.api == api)?;
        Some(&listener.address)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct OtlpArgs {
    /// OTLP endpoint that the services export traces to, such as http://localhost:4318.
    #[arg(
        long = "otlp-endpoint",
        id = "otlp_endpoint",
        env = "OTEL_EXPORTER_OTLP_ENDPOINT",
        hide_env_values = true,
        value_name = "URL"
    )]
    pub(crate) endpoint: Option<String>,
    /// Level of detail of the traces. `compact` has one span per service and attempt, with the Raft,
    /// replication and fsync steps as timed events. `full` has a span for each step. The default is
    /// `compact`.
    #[arg(
        long = "trace-detail",
        id = "trace_detail",
        env = "QUARTET_TELEMETRY__DETAIL",
        value_parser = ["full", "compact"],
        value_name = "LEVEL"
    )]
    pub(crate) detail: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(plan: &Plan) -> Vec<String> {
        plan.nodes.iter().map(|node| node.name()).collect()
    }

    #[test]
    fn default_plan_has_one_node_per_service() {
        let plan = Plan::new(1, None, &[]).unwrap();
        assert_eq!(names(&plan), ["coordinator-1", "broker-1", "replica-1", "gateway-1"]);
    }

    #[test]
    fn replicas_flag_combines_with_only_flag() {
        let plan = Plan::new(1, Some(3), &[Service::Replica]).unwrap();
        assert_eq!(names(&plan), ["replica-1", "replica-2", "replica-3"]);
    }

    #[test]
    fn three_node_plan_has_single_gateway() {
        let plan = Plan::new(3, None, &[]).unwrap();
        let coordinators = ["coordinator-1", "coordinator-2", "coordinator-3"];
        assert_eq!(names(&plan)[..3], coordinators);
        assert_eq!(names(&plan)[3..6], ["broker-1", "broker-2", "broker-3"]);
        assert_eq!(names(&plan)[6..], ["replica-1", "replica-2", "replica-3", "gateway-1"]);
        let error = Plan::new(2, None, &[]).unwrap_err().to_string();
        assert!(error.contains("1 or 3"), "{error}");
    }
}
