//! A gateway with a routes file, in front of users' applications.

use std::path::PathBuf;

use chassis::testing::{Options, Running};
use gateway::Config;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::raw::{exchange, get, status};
use super::{Backend, access_log, config, http, start_with};

pub(crate) struct Proxy {
    pub(crate) gateway: Running<Config>,
    directory: TempDir,
}

/// Returns the TOML of a route from `prefix` to `backend`, with further lines of settings.
pub(crate) fn route(name: &str, prefix: &str, backend: &Backend, settings: &str) -> String {
    let url = &backend.url;
    format!("[routes.{name}]\nmatch.path_prefix = '{prefix}'\nendpoints = ['{url}']\n{settings}\n")
}

impl Proxy {
    pub(crate) async fn start(routes: &str) -> Self {
        Self::start_with(routes, |_, _| ()).await
    }

    pub(crate) async fn start_with(
        routes: &str,
        change: impl FnOnce(&mut Config, &mut Options),
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(&[]);
        let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
        config.routes_file = path("routes.toml");
        config.access_log.file = path("access.log");
        std::fs::write(&config.routes_file, routes).unwrap();
        let mut options = Options::of::<Config>();
        change(&mut config, &mut options);
        Self { gateway: start_with(config, options).await, directory }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.gateway.url)
    }

    /// Sends a GET with the exact `path` and header lines, and returns the whole response.
    pub(crate) async fn get(&self, path: &str, headers: &str) -> String {
        exchange(&self.gateway.url, get(path, headers)).await
    }

    pub(crate) async fn status(&self, path: &str, headers: &str) -> u16 {
        status(&self.get(path, headers).await)
    }

    pub(crate) async fn metrics(&self) -> String {
        http().get(self.url("/metrics")).send().await.unwrap().text().await.unwrap()
    }

    pub(crate) fn routes_file(&self) -> PathBuf {
        self.directory.path().join("routes.toml")
    }

    /// Replaces the routes file, which the gateway loads within a second.
    pub(crate) fn set_routes(&self, routes: &str) {
        super::replace_file(&self.routes_file(), routes);
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.path().join("access.log")
    }

    /// Waits for the access log's entry for `path`.
    pub(crate) async fn logged(&self, path: &str) -> Value {
        let find = async || {
            access_log(&self.log_file()).into_iter().find(|entry| entry["path"] == json!(path))
        };
        testkit::eventually("the request is logged", find).await
    }
}
