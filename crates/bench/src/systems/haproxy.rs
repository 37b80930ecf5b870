//! HAProxy with one thread, in front of one server.

use std::fs;
use std::path::Path;

use anyhow::Context;
use tokio::process::Command;

use super::process::Spec;
use super::{Cluster, Launcher, System, http_server, nginx};
use crate::load::Target;
use cli::cluster::{self, Node, Service};

pub(super) async fn start_proxy(
    launcher: &Launcher,
    directory: &Path,
    backend: &Target,
) -> anyhow::Result<Cluster> {
    let node = Node { service: Service::Gateway, number: 1 };
    let port = cluster::Cluster::new(directory, launcher.port_offset)?.port(node);
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(directory.join("haproxy.cfg"), configuration(port, backend)))
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    let haproxy = launcher.program(System::HaProxy)?;
    let file = directory.join("haproxy.cfg").to_string_lossy().into_owned();
    let version = version(&haproxy).await?;
    let spec = Spec {
        name: "haproxy".to_owned(),
        binary: haproxy,
        // In the foreground.
        arguments: vec!["-db".to_owned(), "-f".to_owned(), file],
        environment: Vec::new(),
        directory: directory.to_owned(),
        log: directory.join("haproxy.log"),
        pid_file: launcher.pid_file("haproxy"),
    };
    http_server::start(System::HaProxy, version, spec, (port, nginx::PATH)).await
}

fn configuration(port: u16, backend: &Target) -> String {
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
