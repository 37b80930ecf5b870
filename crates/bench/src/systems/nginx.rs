//! One nginx with one worker: a yardstick for serving bytes, the server behind proxies that are
//! compared, and one of these proxies.

use std::fs;
use std::path::Path;

use anyhow::Context;
use tokio::process::Command;

use super::process::Spec;
use super::{Cluster, Launcher, System, http_server};
use crate::load::Target;
use cli::cluster::{self, Node, Service};

/// What it serves.
pub(crate) const PATH: &str = "/value";

/// Serves each of `files` under its path.
pub(super) async fn start(
    launcher: &Launcher,
    (system, directory): (System, &Path),
    files: &[(&str, &str)],
) -> anyhow::Result<Cluster> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    for (path, content) in files {
        fs::write(directory.join(&path[1..]), content)
            .with_context(|| format!("cannot write to {}", directory.display()))?;
    }
    // Whoever sends traces here is thanked for them.
    let sites = format!(
        "root \"{}\"; location = /v1/traces {{ client_max_body_size 0; return 200; }}",
        directory.display()
    );
    let node = Node { service: Service::Coordinator, number: 1 };
    run(launcher, (system, directory), node, ("", &sites)).await
}

/// Passes everything on to `backend`, over connections that it keeps.
pub(super) async fn start_proxy(
    launcher: &Launcher,
    directory: &Path,
    backend: &Target,
) -> anyhow::Result<Cluster> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    let upstream = format!(
        "upstream backend {{ server {backend}; keepalive 1024; keepalive_requests 1000000000; }}"
    );
    let node = Node { service: Service::Gateway, number: 1 };
    let port = cluster::Cluster::new(directory, launcher.port_offset)?.port(node);
    // The next one is for HTTP/2, since without TLS a port speaks one version.
    let sites = format!(
        "listen 127.0.0.1:{} http2 backlog=4096; \
         location / {{ proxy_pass http://backend; proxy_http_version 1.1; \
         proxy_set_header Connection \"\"; proxy_set_header Host $host; \
         proxy_set_header X-Forwarded-For $remote_addr; proxy_max_temp_file_size 0; }}",
        port + 1
    );
    run(launcher, (System::Nginx, directory), node, (&upstream, &sites)).await
}

async fn run(
    launcher: &Launcher,
    (system, directory): (System, &Path),
    node: Node,
    (upstream, sites): (&str, &str),
) -> anyhow::Result<Cluster> {
    let port = cluster::Cluster::new(directory, launcher.port_offset)?.port(node);
    let configuration = configuration(port, upstream, sites);
    fs::write(directory.join("nginx.conf"), configuration)
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    let nginx = launcher.program(System::Nginx)?;
    let spec = Spec {
        name: system.name().to_owned(),
        binary: nginx.clone(),
        arguments: ["-p", &directory.to_string_lossy(), "-e", "error.log", "-c", "nginx.conf"]
            .map(str::to_owned)
            .to_vec(),
        environment: Vec::new(),
        directory: directory.to_owned(),
        log: directory.join("nginx.log"),
        pid_file: launcher.pid_file(system.name()),
    };
    let version = version(&nginx).await?;
    http_server::start(system, version, spec, (port, PATH)).await
}

/// One process, so that all of its CPU time is seen; no log, and files stay open.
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
