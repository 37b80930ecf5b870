//! Starts the upstream and the proxies in front of it, and writes the gateway's routes file.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;

use crate::host;
use crate::load::{Endpoint, Load, Requests, Stats, get};
use crate::systems::{Cluster, Environment, Launcher, System, nginx};

/// The core of the load generator and the upstream.
pub(super) const LOAD_CORE: usize = 0;
const PROXY_CORE: usize = 1;

/// The sizes of the upstream's two responses.
const SMALL_BYTES: usize = 256;
const LARGE_BYTES: usize = 1 << 20;
const LARGE_PATH: &str = "/large";

/// Route settings, in TOML.
pub(super) const DEFAULT_POLICY: &str = "";
/// Enables the limiters, with fixed limits that the load never reaches.
pub(super) const ALL_POLICIES: &str = "policy = { adaptive_limit = true, max_in_flight = 100000, \
    rate_limit = { requests = 1000000, burst = 1000000 } }\n";

pub(super) async fn start_backend(launcher: &Launcher) -> anyhow::Result<Cluster> {
    let small = "x".repeat(SMALL_BYTES);
    let large = "x".repeat(LARGE_BYTES);
    launcher.start_backend(&[(nginx::PATH, &small), (LARGE_PATH, &large)]).await
}

pub(super) fn small_requests() -> Arc<Requests> {
    Arc::new(Requests::new([get(nginx::PATH)], SMALL_BYTES))
}

pub(super) fn large_requests() -> Arc<Requests> {
    Arc::new(Requests::new([get(LARGE_PATH)], LARGE_BYTES))
}

/// Requests the small response `rate` times per second.
pub(super) async fn paced_load(
    endpoint: Endpoint,
    connections: u16,
    rate: u32,
    length: Duration,
) -> anyhow::Result<Stats> {
    let load = Load::new(vec![endpoint], connections, small_requests(), length, 1);
    load.paced(Duration::from_secs(connections.into()) / rate).run().await
}

/// Starts proxies in front of one upstream.
pub(super) struct Proxies<'a> {
    pub(super) launcher: &'a Launcher,
    pub(super) backend: Endpoint,
}

impl Proxies<'_> {
    /// Starts a proxy, pinned to its own core. `policy` applies only to the gateway.
    pub(super) async fn start(&self, system: System, policy: &str) -> anyhow::Result<Cluster> {
        if system == System::Quartet {
            self.write_routes(policy)?;
        }
        let mut cluster =
            self.launcher.start_proxy(system, &self.backend, self.settings(policy)).await?;
        host::pin_to_core(PROXY_CORE, cluster.members[0].process_mut()?.pid())?;
        Ok(cluster)
    }

    /// Atomically replaces the routes file, which a running gateway reloads.
    pub(super) fn write_routes(&self, policy: &str) -> anyhow::Result<()> {
        let file = self.routes_file();
        let temporary = file.with_extension("new");
        fs::write(&temporary, routes(&self.backend, policy))
            .and_then(|()| fs::rename(&temporary, &file))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    fn settings(&self, policy: &str) -> Environment {
        let mut settings = vec![
            ("QUARTET_ROUTES_FILE", self.routes_file().to_string_lossy().into_owned()),
            // Above the number of connections in use, so that the pool closes none.
            ("QUARTET_POOL__MAX_IDLE", "1024".to_owned()),
            ("QUARTET_LIMITS__MAX_CONNECTIONS", "20000".to_owned()),
            ("QUARTET_LIMITS__ADDRESS_SHARE", "1".to_owned()),
        ];
        if policy != DEFAULT_POLICY {
            settings.push(("QUARTET_TELEMETRY__OTLP_ENDPOINT", format!("http://{}", self.backend)));
            settings.push(("QUARTET_TELEMETRY__SAMPLE_RATIO", "0.01".to_owned()));
        }
        settings
    }

    fn routes_file(&self) -> PathBuf {
        self.launcher.run_dir().join("routes.toml")
    }
}

fn routes(backend: &Endpoint, policy: &str) -> String {
    format!(
        "[upstreams.bench]\nendpoints = [\"http://{backend}\"]\n\n\
         [routes.bench]\nmatch = {{ host = \"127.0.0.1\" }}\nservice = \"bench\"\n{policy}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_file_contains_backend_and_policy() {
        let backend = Endpoint::parse("http://127.0.0.1:9").unwrap();
        let text = routes(&backend, ALL_POLICIES);
        assert!(text.contains("endpoints = [\"http://127.0.0.1:9\"]"), "{text}");
        assert!(text.ends_with("service = \"bench\"\npolicy = { adaptive_limit = true, max_in_flight = 100000, rate_limit = { requests = 1000000, burst = 1000000 } }\n"), "{text}");
    }
}
