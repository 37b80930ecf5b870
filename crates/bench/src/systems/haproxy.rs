//! Launches single-threaded HAProxy in front of one upstream.

use std::path::Path;

use anyhow::Context;
use cli::cluster::Service;
use tokio::process::Command;

use super::cluster::{Cluster, Member};
use super::nginx;
use super::readiness::Probe;
use super::server::ClusterDir;
use super::system::System;
use crate::load::Endpoint;

pub(super) async fn start(dir: &ClusterDir<'_>, backend: &Endpoint) -> anyhow::Result<Cluster> {
    let port = dir.port(Service::Gateway, 1);
    let file = dir.write("haproxy.cfg", &configuration(port, backend))?;
    let program = dir.program(System::HaProxy)?;
    let version = version(program).await?;
    // `-db` keeps it in the foreground.
    let member = Member::start(dir.spec("haproxy", program, &["-db", "-f", &file]), port)?;
    let mut cluster =
        Cluster::ready(System::HaProxy, vec![member], Probe::Http(nginx::PATH)).await?;
    cluster.version = version;
    Ok(cluster)
}

fn configuration(port: u16, backend: &Endpoint) -> String {
    format!(
        "global\n    nbthread 1\n    maxconn 12000\n    no strict-limits\n\
         defaults\n    mode http\n    timeout connect 5s\n    timeout client 600s\n    \
         timeout server 600s\n    timeout http-keep-alive 600s\n\
         frontend clients\n    bind 127.0.0.1:{port}\n    default_backend servers\n\
         backend servers\n    http-reuse always\n    option forwardfor\n    \
         server one {backend}\n"
    )
}

async fn version(haproxy: &Path) -> anyhow::Result<String> {
    let output =
        Command::new(haproxy).arg("-v").output().await.context("cannot run `haproxy -v`")?;
    // `HAProxy version 2.6.12-1+deb12u4 2026/10/17 - https://haproxy.org/`
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.split(' ').nth(2).unwrap_or_default().to_owned())
}
