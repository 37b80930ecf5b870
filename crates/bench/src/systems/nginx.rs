//! Launches single-worker nginx in one of three roles: baseline for reads, upstream for the
//! proxies, or proxy.

use std::path::Path;

use anyhow::Context;
use cli::cluster::Service;
use tokio::process::Command;

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::ClusterDir;
use super::system::System;
use crate::load::Endpoint;

/// The path of the static file that the benchmarks request.
pub(crate) const PATH: &str = "/value";

/// Serves `files`, given as path and content, on the first coordinator's port.
pub(super) async fn start(
    dir: &ClusterDir<'_>,
    system: System,
    files: &[(&str, &str)],
) -> anyhow::Result<Cluster> {
    for (path, content) in files {
        dir.write(&path[1..], content)?;
    }
    // `/v1/traces` accepts and discards the gateway's OTLP exports.
    let root = dir.root();
    let sites =
        format!("root \"{root}\"; location = /v1/traces {{ client_max_body_size 0; return 200; }}");
    launch(dir, system, dir.port(Service::Coordinator, 1), "", &sites).await
}

/// Proxies all requests to `backend` over keep-alive connections.
pub(super) async fn start_proxy(
    dir: &ClusterDir<'_>,
    backend: &Endpoint,
) -> anyhow::Result<Cluster> {
    let upstream = format!(
        "upstream backend {{ server {backend}; keepalive 1024; keepalive_requests 1000000000; }}"
    );
    let port = dir.port(Service::Gateway, 1);
    // Without TLS, nginx serves one HTTP version per port, so HTTP/2 uses the next port.
    let sites = format!(
        "listen 127.0.0.1:{} http2 backlog=4096; \
         location / {{ proxy_pass http://backend; proxy_http_version 1.1; \
         proxy_set_header Connection \"\"; proxy_set_header Host $host; \
         proxy_set_header X-Forwarded-For $remote_addr; proxy_max_temp_file_size 0; }}",
        port + 1
    );
    launch(dir, System::Nginx, port, &upstream, &sites).await
}

async fn launch(
    dir: &ClusterDir<'_>,
    system: System,
    port: u16,
    upstream: &str,
    sites: &str,
) -> anyhow::Result<Cluster> {
    dir.write("nginx.conf", &configuration(port, upstream, sites))?;
    let program = dir.program(System::Nginx)?;
    let version = version(program).await?;
    let arguments = ["-p", &dir.root(), "-e", "error.log", "-c", "nginx.conf"];
    let mut spec = dir.spec(system.name(), program, &arguments);
    spec.log_file = dir.path("nginx.log").into();
    let mut cluster =
        Cluster::ready(system, vec![Member::start(spec, port)?], Probe::Http(PATH)).await?;
    cluster.version = version;
    Ok(cluster)
}

/// Uses a single process, so that its CPU time is the total. Disables the access log and caches
/// open files.
fn configuration(port: u16, upstream: &str, sites: &str) -> String {
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("    {kind}_temp_path tmp-{kind};\n"))
        .concat();
    format!(
        "daemon off;\nmaster_process off;\nworker_processes 1;\npid own.pid;\n\
         worker_rlimit_nofile 65536;\nevents {{ worker_connections 32768; }}\n\
         http {{\n{temporary}    access_log off;\n    open_file_cache max=16;\n    \
         keepalive_requests 1000000000;\n    keepalive_timeout 600;\n    tcp_nodelay on;\n    \
         {upstream}\n    server {{ listen 127.0.0.1:{port} backlog=4096; {sites} }}\n}}\n"
    )
}

async fn version(nginx: &Path) -> anyhow::Result<String> {
    let output = Command::new(nginx).arg("-v").output().await.context("cannot run `nginx -v`")?;
    // `nginx version: nginx/1.22.1`
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok(text.rsplit('/').next().unwrap_or_default().trim().to_owned())
}
