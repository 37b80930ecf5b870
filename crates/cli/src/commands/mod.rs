//! A file per noun of the command line.

pub(crate) mod bench;
pub(crate) mod broker;
pub(crate) mod coordinator;
pub(crate) mod doctor;
pub(crate) mod election;
pub(crate) mod gateway;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod queue;
pub(crate) mod raw_request;
pub(crate) mod replica;
pub(crate) mod rpc;
pub(crate) mod service;
pub(crate) mod sub;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod trace;

mod deliveries;
mod download;
mod input;
mod retry;
mod settings;

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::CommandFactory;
use client::broker::{Broker, BrokerRequests};
use client::coordinator::Coordinator;
use client::gateway::{Gateway, GatewayRequests};
use client::replica::{Replica, ReplicaRequests};
use client::request::{Request, Response};
use serde::de::DeserializeOwned;

use self::input::{content_type, json_argument, pair, payload};
use crate::args::{Args, Command, GlobalArgs, UpArgs};
use crate::cluster::{Cluster, Node, Service, down, status, up};
use crate::demo;
use crate::http::{self, Http};
use crate::output::{self, Output, say};

/// Carries out one command line.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    for flag in ineffective_flags(&args) {
        output::note!("warning: {flag} has no effect on this command");
    }
    let Args { global, command } = args;
    let GlobalArgs { output, endpoint, token, ca_file, port_offset } = global;
    let session =
        || Session::new(output, endpoint, (token.as_deref(), ca_file.as_deref()), port_offset);
    match command {
        Command::Up(args) => up(args, port_offset, output).await,
        Command::Down { data, wipe } => {
            down::run(&Cluster::new(&data.data, port_offset)?, wipe).await
        }
        Command::Status(data) => status::run(&Cluster::new(&data.data, port_offset)?, output).await,
        Command::Demo(args) => demo::run(args, port_offset).await,
        Command::Kv(args) => kv::run(&session()?, args).await,
        Command::Topic(command) => topic::run(&session()?, command).await,
        Command::Sub(command) => sub::run(&session()?, command).await,
        Command::Queue(command) => queue::run(&session()?, command).await,
        Command::Broker(command) => broker::run(&session()?, command).await,
        Command::Replica(command) => replica::run(&session()?, command).await,
        Command::Coordinator(command) => coordinator::run(&session()?, command).await,
        Command::Lease(command) => lease::run(&session()?, command).await,
        Command::Lock(command) => lock::run(&session()?, command).await,
        Command::Election(command) => election::run(&session()?, command).await,
        Command::Service(command) => service::run(&session()?, command).await,
        Command::Rpc(args) => rpc::run(&session()?, args).await,
        Command::Method(command) => gateway::method(&session()?, command).await,
        Command::Route(command) => gateway::route(&session()?, command).await,
        Command::Api(args) => raw_request::run(&session()?, args).await,
        Command::Availability => gateway::availability(&session()?).await,
        Command::Top(args) => top::run(&session()?, args).await,
        Command::Doctor => doctor::run(&session()?, token.as_deref(), ca_file.as_deref()).await,
        Command::Upstreams => gateway::upstreams(&session()?).await,
        Command::Token(command) => token::run(command, output),
        Command::Trace(args) => trace::run(&session()?, &args).await,
        Command::Bench(args) => bench::run(args, port_offset, output),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "quartet", &mut script);
            output::bytes(&script);
            Ok(())
        }
        Command::Man { to: None } => {
            let mut page = Vec::new();
            clap_mangen::Man::new(Args::command()).render(&mut page)?;
            output::bytes(&page);
            Ok(())
        }
        Command::Man { to: Some(to) } => clap_mangen::generate_to(Args::command(), &to)
            .with_context(|| format!("cannot write to {}", to.display())),
    }
}

/// The global flags that were given although the command does not use them.
fn ineffective_flags(Args { global, command }: &Args) -> Vec<&'static str> {
    let prints_no_data = matches!(
        command,
        Command::Down { .. } | Command::Demo(_) | Command::Completion { .. } | Command::Man { .. }
    );
    let is_local = prints_no_data
        || matches!(
            command,
            Command::Up(_) | Command::Status(_) | Command::Token(_) | Command::Bench(_)
        );
    // A variable is meant for all commands of a shell, so it causes no warning.
    let is_flag = |value: Option<&OsStr>, variable| {
        value.is_some() && value != std::env::var_os(variable).as_deref()
    };
    let token = global.token.as_deref().map(OsStr::new);
    let ca_file = global.ca_file.as_deref().map(Path::as_os_str);
    let flags = [
        ("--endpoint", is_local && global.endpoint.is_some()),
        ("--token", is_local && is_flag(token, "QUARTET_TOKEN")),
        ("--ca-file", is_local && is_flag(ca_file, "QUARTET_CA_FILE")),
        ("--output", prints_no_data && global.output == Output::Json),
    ];
    flags.into_iter().filter_map(|(flag, is_ineffective)| is_ineffective.then_some(flag)).collect()
}

async fn up(args: UpArgs, port_offset: u16, output: Output) -> anyhow::Result<()> {
    let mut plan = up::Plan::new(args.nodes, args.replicas, &args.only)?;
    plan.otlp = args.otlp.endpoint;
    up::run(&Cluster::new(&args.data.data, port_offset)?, &plan, args.detach, output).await
}

/// What every command needs: where to ask, and how to answer.
pub(crate) struct Session {
    pub(crate) http: Http,
    pub(crate) output: Output,
    endpoint: Option<String>,
    /// Where the programs are, and the ports of a local cluster.
    pub(crate) local: Cluster,
}

impl Session {
    fn new(
        output: Output,
        endpoint: Option<String>,
        who: (Option<&str>, Option<&Path>),
        port_offset: u16,
    ) -> anyhow::Result<Self> {
        // Only its ports are used: no command looks into a data directory.
        let local = Cluster::new(Path::new("data"), port_offset)?;
        Ok(Self { http: Http::new(who)?, output, endpoint, local })
    }

    /// `path` at the service: at `--endpoint` if given, else at the first local node.
    pub(crate) fn url(&self, service: Service, path: &str) -> String {
        match &self.endpoint {
            Some(endpoint) => format!("{endpoint}{path}"),
            None => self.local.url(Node { service, number: 1 }) + path,
        }
    }

    fn client(&self, service: Service) -> anyhow::Result<client::http::Client> {
        Ok(self.http.client(&self.url(service, ""))?)
    }

    pub(crate) fn broker(&self) -> anyhow::Result<BrokerRequests> {
        Ok(Broker::new(self.client(Service::Broker)?).requests())
    }

    /// The whole client, because it also opens the event streams.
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
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        request: Request<T>,
    ) -> anyhow::Result<Option<T>> {
        self.render(&http::send(request).await?)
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
    pub(crate) async fn tell<T>(&self, request: Request<T>, done: &str) -> anyhow::Result<()> {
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

/// Something that may be absent, in a table.
pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_ineffective_only_for_local_commands() {
        let flags = |command| {
            let line = ["quartet", command, "--endpoint", "http://host:1"];
            ineffective_flags(&clap::Parser::parse_from(line))
        };
        assert_eq!(flags("status"), ["--endpoint"]);
        assert!(flags("doctor").is_empty());
    }

    #[test]
    fn an_endpoint_replaces_the_local_service() {
        let endpoint = Some("http://gateway:8080/broker".to_owned());
        let session = Session::new(Output::Table, endpoint, (None, None), 0).unwrap();
        let url = session.url(Service::Broker, "/v1/topics");
        assert_eq!(url, "http://gateway:8080/broker/v1/topics");
    }
}
