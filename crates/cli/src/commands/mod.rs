//! The API commands, one module per noun of the command line, and the [`Session`] that they share.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod broker;
pub(crate) mod capture;
pub(crate) mod consumer_group;
pub(crate) mod coordinator;
pub(crate) mod definitions;
pub(crate) mod doctor;
pub(crate) mod election;
pub(crate) mod exchange;
pub(crate) mod gateway;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod live;
pub(crate) mod lock;
pub(crate) mod queue;
pub(crate) mod raw_request;
pub(crate) mod replica;
pub(crate) mod rpc;
pub(crate) mod safe_to_stop;
pub(crate) mod service;
pub(crate) mod storage_limit;
pub(crate) mod sub;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod trace;
pub(crate) mod transaction;
pub(crate) mod wait;

mod copy_wait;
mod deliveries;
mod download;
mod incomplete;
mod input;
mod pages;
mod retry;
mod settings;

use std::path::Path;
use std::time::Duration;

use client::broker::{Broker, BrokerRequests};
use client::coordinator::Coordinator;
use client::gateway::{Gateway, GatewayRequests};
use client::replica::{Replica, ReplicaRequests};
use client::request::{Request, Response};
use serde::de::DeserializeOwned;

use self::incomplete::IncompleteArgs;
use self::input::{content_type, json_argument, pair, payload};
use crate::cluster::{Cluster, Node, Service};
use crate::endpoints::Endpoints;
use crate::http::{self, Http};
use crate::output::{Output, say};

/// The context of an API command: its HTTP clients, endpoints and output format.
pub(crate) struct Session {
    pub(crate) http: Http,
    pub(crate) output: Output,
    pub(crate) endpoints: Endpoints,
    /// The local cluster, which provides the default ports and locates the service executables.
    pub(crate) local: Cluster,
}

impl Session {
    pub(crate) fn new(
        http: Http,
        output: Output,
        endpoints: Endpoints,
        port_offset: u16,
    ) -> anyhow::Result<Self> {
        // The data directory is a placeholder: no API command reads it.
        let local = Cluster::new(Path::new("data"), port_offset)?;
        Ok(Self { http, output, endpoints, local })
    }

    /// Returns the URL of `path` at the best endpoint, or else at the service's first local node.
    pub(crate) fn url(&self, service: Service, path: &str) -> String {
        let local = || self.local.url(Node { service, number: 1 });
        self.endpoints.base_url(service).unwrap_or_else(local) + path
    }

    fn client(&self, service: Service) -> anyhow::Result<client::http::Client> {
        self.endpoints.require(service)?;
        self.unchecked_client(service)
    }

    /// Like [`Self::client`], even if the endpoints are a different service.
    fn unchecked_client(&self, service: Service) -> anyhow::Result<client::http::Client> {
        match self.endpoints.client(service) {
            Some(client) => Ok(client),
            None => Ok(self.http.client(&self.url(service, ""))?),
        }
    }

    pub(crate) fn broker(&self) -> anyhow::Result<BrokerRequests> {
        Ok(Broker::new(self.client(Service::Broker)?).requests())
    }

    /// Returns the full client, which can also open event streams.
    pub(crate) fn coordinator(&self) -> anyhow::Result<Coordinator> {
        Ok(Coordinator::new(self.client(Service::Coordinator)?))
    }

    pub(crate) fn replica(&self) -> anyhow::Result<ReplicaRequests> {
        Ok(Replica::new(self.client(Service::Replica)?).requests())
    }

    pub(crate) fn gateway(&self) -> anyhow::Result<GatewayRequests> {
        Ok(Gateway::new(self.client(Service::Gateway)?).requests())
    }

    /// Sends a request and handles its response as [`Self::render`] does.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: Request<T>,
    ) -> anyhow::Result<Option<T>> {
        self.render(&http::send(request).await?)
    }

    /// Sends a request, and prints its response: with `print`, or as JSON. Returns the response in
    /// both formats, so that the caller can check the outcome.
    pub(crate) async fn show<T: DeserializeOwned>(
        &self,
        request: Request<T>,
        print: impl FnOnce(&T),
    ) -> anyhow::Result<T> {
        let response = http::send(request).await?;
        let Some(parsed) = self.render(&response)? else { return http::parse(&response) };
        print(&parsed);
        Ok(parsed)
    }

    /// With `--output json`, prints the response and returns `None`. Otherwise returns the parsed
    /// response for the caller to print.
    pub(crate) fn render<T: DeserializeOwned>(
        &self,
        response: &Response<T>,
    ) -> anyhow::Result<Option<T>> {
        match self.output {
            Output::Table => http::parse(response).map(Some),
            Output::Json => self.print_json(response).map(|()| None),
        }
    }

    /// Sends a request and handles its response as [`Self::confirm`] does.
    pub(crate) async fn execute<T>(&self, request: Request<T>, done: &str) -> anyhow::Result<()> {
        self.confirm(&http::send(request).await?, done)
    }

    /// Prints `done`, or the response with `--output json`.
    pub(crate) fn confirm<T>(&self, response: &Response<T>, done: &str) -> anyhow::Result<()> {
        match self.output {
            Output::Table => say!("{done}"),
            Output::Json => self.print_json(response)?,
        }
        Ok(())
    }

    fn print_json<T>(&self, response: &Response<T>) -> anyhow::Result<()> {
        self.output.json(&http::json_value(response)?)
    }
}

/// The timeout of a long poll. It exceeds the wait, so that the service responds first.
fn long_poll_timeout(wait_seconds: f64) -> Duration {
    Duration::try_from_secs_f64(wait_seconds + 30.0).unwrap_or(Duration::MAX)
}

/// Formats an optional table cell.
pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats the names of the flags that are set as one table cell.
fn flag_list(flags: &[(&str, bool)]) -> String {
    let set: Vec<&str> =
        flags.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name).collect();
    or_dash((!set.is_empty()).then(|| set.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_flag_overrides_local_service() {
        let endpoints = Endpoints::unprobed(vec!["http://gateway:8080/broker".to_owned()]);
        let session = Session::new(Http::default(), Output::Table, endpoints, 0).unwrap();
        let url = session.url(Service::Broker, "/v1/topics");
        assert_eq!(url, "http://gateway:8080/broker/v1/topics");
    }
}
