//! Launches the nodes of one Quartet service, configured as by `quartet up`.

use std::fs;

use anyhow::{Context, ensure};
use cli::cluster::{Node, Service, config, up};

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::ClusterDir;
use super::system::System;

/// Starts the nodes and waits until `/readyz` succeeds on each.
pub(super) async fn start_cluster(
    dir: &ClusterDir<'_>,
    service: Service,
    nodes: u16,
    settings: &[(&str, String)],
) -> anyhow::Result<Cluster> {
    Cluster::ready(System::Quartet, start(dir, service, nodes, settings)?, Probe::Quartet).await
}

pub(super) fn start(
    dir: &ClusterDir<'_>,
    service: Service,
    nodes: u16,
    settings: &[(&str, String)],
) -> anyhow::Result<Vec<Member>> {
    let layout = &dir.layout;
    let binary = layout.binary(service);
    ensure!(
        binary.exists(),
        "cannot find {}; install it next to `quartet-bench` or on PATH, or run `scripts/bench`, \
         which builds it",
        binary.display()
    );
    for path in [dir.path("config"), dir.path("log")] {
        fs::create_dir_all(&path).with_context(|| format!("cannot create {path}"))?;
    }
    let plan = up::Plan::new(nodes, None, &[service])?;
    let member = |&node: &Node| {
        config::write_file(layout, node, &plan)?;
        let mut spec = dir.spec(&node.name(), &binary, &["--config"]);
        spec.command.arg(layout.config_file(node)).envs(settings.iter().cloned());
        spec.data_dir = layout.data_dir(node);
        spec.log_file = layout.log_file(node);
        Member::start(spec, layout.port(node))
    };
    plan.nodes.iter().map(member).collect()
}
