//! The top level of the command line. Doc comments on clap types are the `--help` text.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::{ArgAction, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::cluster::control::NodeCommand;
use crate::cluster::plan::OtlpArgs;
use crate::cluster::{Cluster, DataDir, Node, Service};
use crate::commands::backup::BackupArgs;
use crate::commands::bench::BenchArgs;
use crate::commands::broker::BrokerCommand;
use crate::commands::capture::CaptureCommand;
use crate::commands::consumer_group::ConsumerGroupCommand;
use crate::commands::coordinator::CoordinatorCommand;
use crate::commands::definitions::apply::ApplyArgs;
use crate::commands::definitions::export::ExportArgs;
use crate::commands::election::ElectionCommand;
use crate::commands::exchange::ExchangeCommand;
use crate::commands::gateway::{MethodCommand, RouteCommand, SiteCommand};
use crate::commands::kv::KvArgs;
use crate::commands::lease::LeaseCommand;
use crate::commands::live::LiveCommand;
use crate::commands::lock::LockArgs;
use crate::commands::queue::QueueCommand;
use crate::commands::raw_request::ApiArgs;
use crate::commands::replica::ReplicaCommand;
use crate::commands::rpc::RpcArgs;
use crate::commands::safe_to_stop::SafeToStopArgs;
use crate::commands::service::ServiceCommand;
use crate::commands::storage_limit::StorageLimitCommand;
use crate::commands::sub::SubCommand;
use crate::commands::token::TokenCommand;
use crate::commands::top::TopArgs;
use crate::commands::topic::TopicCommand;
use crate::commands::trace::TraceArgs;
use crate::commands::transaction::TransactionCommand;
use crate::commands::wait::WaitArgs;
use crate::demo::DemoArgs;
use crate::experiment::Experiment;
use crate::http::CertificateArgs;
use crate::init::InitArgs;
use crate::output::{Output, exit_with_usage};
use crate::{help, url};

/// Command-line client for Quartet: coordinator, broker, replica and gateway.
///
/// Runs a local cluster and calls the HTTP APIs of the four services. Commands connect to the local
/// cluster unless --endpoint or QUARTET_ENDPOINT is given. Data goes to stdout and diagnostics to
/// stderr. The exit code is 0 on success, 1 on failure and 2 for invalid arguments.
#[derive(Debug, Parser)]
#[command(name = "quartet", version, propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,

    #[command(flatten)]
    pub(crate) global: GlobalArgs,

    #[command(flatten)]
    pub(crate) certificate: CertificateArgs,
}

impl Args {
    /// Parses a command line, or exits. Repeated `--endpoint` flags are joined with commas.
    pub(crate) fn from_line(line: &[OsString]) -> Self {
        let mut program = help::with_groups(Self::command());
        let mut matches =
            program.try_get_matches_from_mut(line).unwrap_or_else(|error| exit_with_usage(&error));
        let mut args = Self::from_arg_matches_mut(&mut matches)
            .unwrap_or_else(|error| exit_with_usage(&error.format(&mut program)));
        args.global.join_endpoints(line);
        args
    }
}

/// Flags that every command accepts, including those of `quartet-bench`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Output format.
    #[arg(long, short, global = true, value_enum, default_value = "table", value_name = "FORMAT")]
    pub output: Output,

    /// URL of a node or a gateway, such as host:7070. With several (repeated or comma-separated),
    /// commands fail over. Default: QUARTET_ENDPOINT, or else the local cluster.
    #[arg(long, global = true, value_name = "URL", action = ArgAction::Append,
          value_parser = url::endpoint_list)]
    pub endpoint: Option<String>,

    /// Bearer token, as created by `quartet token new`.
    #[arg(
        long,
        global = true,
        env = "QUARTET_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    pub token: Option<String>,

    /// PEM file with additional CA certificates to trust.
    #[arg(long, global = true, env = "QUARTET_CA_FILE", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,

    /// Number added to every default port, to run several local clusters on one machine.
    #[arg(long, global = true, default_value = "0", value_name = "N",
          value_parser = clap::value_parser!(u16).range(..=i64::from(Cluster::MAX_PORT_OFFSET)))]
    pub port_offset: u16,
}

impl GlobalArgs {
    /// Joins the repeated `--endpoint` flags of the command line that was parsed.
    pub(crate) fn join_endpoints(&mut self, line: &[OsString]) {
        // clap keeps the flags of only one level, so `--endpoint a queue ls --endpoint b` loses `a`.
        let mut words =
            line.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
        let mut lists = Vec::new();
        while let Some(word) = words.next() {
            let value =
                if word == "--endpoint" { words.next() } else { word.strip_prefix("--endpoint=") };
            if let Some(Ok(list)) = value.map(url::endpoint_list) {
                lists.push(list);
            }
        }
        if let Some(endpoint) = &mut self.endpoint {
            *endpoint = lists.join(",");
        }
    }
}

/// Returns the list of `--endpoint`, or else that of `QUARTET_ENDPOINT`.
pub(crate) fn endpoints_or_variable(flag: Option<String>) -> anyhow::Result<Option<String>> {
    // Not read by clap, which would fail local commands too if the value were invalid or empty.
    let variable = std::env::var_os("QUARTET_ENDPOINT").unwrap_or_default();
    let variable = variable.to_string_lossy();
    if flag.is_some() || variable.trim().is_empty() {
        return Ok(flag);
    }
    let list = url::endpoint_list(&variable).map_err(anyhow::Error::msg);
    list.context("QUARTET_ENDPOINT is invalid").map(Some)
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local cluster.
    ///
    /// Runs until Ctrl-C unless --detach is given. Processes that are already running are left
    /// alone. The service programs are looked up next to `quartet`, then on PATH.
    ///
    /// The first coordinator also serves Consul's HTTP API on port 8500 and DNS on port 8600. The
    /// first broker serves Kafka clients on port 9092, AMQP clients on port 5672 and NATS clients on
    /// port 4222. The first replica node serves Redis clients on port 6379. If one of these ports is
    /// in use, the cluster starts without that listener.
    ///
    /// With --file, a description lists the nodes with their listeners and settings, and the nodes
    /// get free ports. `--output json` prints their addresses, process IDs and log files.
    Up(UpArgs),
    /// Stop the local cluster.
    Down {
        #[command(flatten)]
        data: DataDir,
        /// Also delete the cluster's data, logs and configuration.
        #[arg(long)]
        wipe: bool,
    },
    /// Show the processes of the local cluster and their readiness.
    Status(DataDir),
    /// Wait until the local cluster is ready, or until URLs respond.
    ///
    /// Without URLs, waits until every running node of the local cluster is ready and each service
    /// has a leader or primary. Prints nothing unless the time runs out, and then exits with 1.
    ///
    /// Example: quartet wait localhost:7070 localhost:8080/broker/v1/queues/jobs
    Wait(WaitArgs),
    /// Kill, stop, pause, resume or restart one node of the local cluster.
    ///
    /// Example: quartet node kill broker-2
    #[command(subcommand)]
    Node(NodeCommand),
    /// Replay flight data through all four services and verify the totals.
    ///
    /// Starts a temporary cluster, publishes every flight, kills the broker halfway through and
    /// restarts it. The totals that the workers stored are then compared with totals computed
    /// directly from the input. Exits with 1 if they differ.
    Demo(DemoArgs),
    /// Show CAP, eventual consistency or FLP as a timeline.
    #[command(subcommand)]
    Experiment(Experiment),
    /// Read and write keys in the coordinator or the replica service.
    Kv(KvArgs),
    /// Manage topics, and publish and read messages.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Manage subscriptions, and pull and acknowledge messages.
    #[command(subcommand)]
    Sub(SubCommand),
    /// Show Kafka's consumer groups and reset their offsets.
    #[command(subcommand)]
    ConsumerGroup(ConsumerGroupCommand),
    /// Show and abort the transactions of Kafka producers.
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Manage queues, and send, receive and acknowledge messages.
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Manage exchanges and their bindings, and publish messages to them.
    #[command(subcommand)]
    Exchange(ExchangeCommand),
    /// Publish, subscribe, request and reply on live subjects, which store nothing.
    #[command(subcommand)]
    Live(LiveCommand),
    /// Store the messages of live subjects in a topic or queue.
    #[command(subcommand)]
    Capture(CaptureCommand),
    /// Limit the size of the topics, queues and streams under a name prefix.
    #[command(subcommand)]
    StorageLimit(StorageLimitCommand),
    /// Manage the broker cluster: members, replica placement and leadership.
    #[command(subcommand)]
    Broker(BrokerCommand),
    /// Manage the replica service: replication, failover, batches, snapshots and sharding.
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// Manage the coordinator cluster: members, compaction and snapshots.
    #[command(subcommand)]
    Coordinator(CoordinatorCommand),
    /// Manage coordinator leases, which delete their keys when they expire.
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Run a command under a distributed lock, or acquire and release one.
    ///
    /// Example: quartet lock nightly-backup -- ./backup.sh
    Lock(LockArgs),
    /// Take part in and observe leader elections.
    #[command(subcommand)]
    Election(ElectionCommand),
    /// Register and discover service instances.
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Call an RPC method through the gateway.
    ///
    /// Example: quartet rpc echo '{"hello":"world"}'
    Rpc(RpcArgs),
    /// Manage the gateway's RPC methods.
    #[command(subcommand)]
    Method(MethodCommand),
    /// Manage the gateway's routes.
    #[command(subcommand)]
    Route(RouteCommand),
    /// Manage the certificates, HTTPS redirects and headers of hosts.
    #[command(subcommand)]
    Site(SiteCommand),
    /// Print the definitions of all resources as TOML or JSON.
    ///
    /// These are the queues, topics, exchanges, subscriptions, storage limits, routes and methods.
    /// Messages, positions, exclusive queues and webhook secrets are not exported.
    Export(ExportArgs),
    /// Create or update the resources of a file from `quartet export`, or of RabbitMQ's definitions.
    ///
    /// The services check the whole file before the first write. Omitted settings take their
    /// defaults, as with PUT. Resources that the file does not name are kept. If a part of the file
    /// cannot be applied, the command lists it and changes nothing.
    Apply(ApplyArgs),
    /// Kill the processes of a command whose `quartet lock` has died. Its watchdog runs this.
    #[command(hide = true)]
    LockCleanup(crate::commands::lock::CleanupArgs),
    /// Archive a service continuously, and restore it to a point in time.
    ///
    /// Requires the separate program quartet-backup.
    Backup(BackupArgs),
    /// Show live request, queue and topic rates, read through the gateway.
    Top(TopArgs),
    /// Check the cluster for common problems and suggest fixes.
    ///
    /// Queries the gateway and every node that it knows. To check a service that has no gateway,
    /// pass its nodes with --endpoint. Exits with 1 if it finds an error; warnings do not affect
    /// the exit code.
    Doctor,
    /// Check whether a node can stop without causing an outage.
    ///
    /// Exits with 0 if each group of the node has a healthy, caught-up majority without it.
    /// Otherwise prints the reasons and exits with 1.
    ///
    /// Example: quartet safe-to-stop http://broker-1:7070 --wait 600
    SafeToStop(SafeToStopArgs),
    /// Show the gateway's upstream endpoints with breaker state, latency and failures.
    Upstreams,
    /// Show each service's availability and outages, as observed by the gateway.
    Availability,
    /// Send an HTTP request to a service and print the response body.
    ///
    /// Example: quartet api broker GET /v1/cluster/groups
    Api(ApiArgs),
    /// Write the certificates, tokens and configuration files of a secure cluster.
    ///
    /// Writes one directory per host, and one for the administrator. A later run overwrites nothing.
    /// It writes missing files and adds new hosts, or replaces credentials with --renew or --rotate.
    ///
    /// Example: quartet init --hosts a,b,c --out cluster
    Init(InitArgs),
    /// Create, list and remove access tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Print the Jaeger link of a trace, and its spans if Jaeger is reachable.
    Trace(TraceArgs),
    /// Run a benchmark (requires the separate program quartet-bench).
    Bench(BenchArgs),
    /// Print a shell completion script.
    ///
    /// Example: quartet completion bash >> ~/.bashrc
    Completion {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Print the man page.
    ///
    /// Example: quartet man | man -l -
    Man {
        /// Write the man pages of all commands to this directory instead.
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    /// Number of nodes per service: 1 or 3. There is always one gateway.
    #[arg(long, default_value = "1", value_name = "N")]
    pub(crate) nodes: u16,
    /// Number of replica service nodes, 1 to 3. Automatic failover needs 3 nodes and a
    /// coordinator. Default: the value of --nodes.
    #[arg(long, value_name = "N",
          value_parser = clap::value_parser!(u16).range(1..=i64::from(Node::MAX_PER_SERVICE)))]
    pub(crate) replicas: Option<u16>,
    /// Start only these services (comma-separated).
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SERVICE")]
    pub(crate) only: Vec<Service>,
    /// Start the nodes of this cluster description, in TOML or JSON. `-` reads it from stdin.
    #[arg(long, short, value_name = "FILE", conflicts_with_all = ["nodes", "replicas", "only"])]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) data: DataDir,
    /// Exit once all processes are ready, leaving them running.
    #[arg(long)]
    pub(crate) detach: bool,
    /// With --detach, exit once all processes are started, even if they are not ready.
    #[arg(long, requires = "detach")]
    pub(crate) no_wait: bool,
    /// With --detach, kill the nodes when this process exits, such as $$ in a test script.
    #[arg(long, requires = "detach", value_name = "PID",
          value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) owner: Option<i32>,
    #[command(flatten)]
    pub(crate) otlp: OtlpArgs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn every_command_and_argument_has_help() {
        let mut commands = vec![Args::command()];
        while let Some(command) = commands.pop() {
            let name = command.get_name();
            assert!(command.get_about().is_some(), "{name}");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{name} {}", argument.get_id());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn repeated_and_comma_separated_endpoints_are_joined() {
        let line = ["quartet", "--endpoint", "a:1/, b:2,", "top", "--endpoint=https://c"];
        let args = Args::from_line(&line.map(OsString::from));
        assert_eq!(args.global.endpoint.unwrap(), "http://a:1,http://b:2,https://c");
        assert!(Args::try_parse_from(["quartet", "top", "--endpoint", " ,"]).is_err());
    }

    #[test]
    fn only_flag_accepts_comma_separated_list() {
        let args = Args::parse_from(["quartet", "up", "--only", "broker,replica"]);
        let Command::Up(up) = args.command else { panic!("not up") };
        assert_eq!(up.only, [Service::Broker, Service::Replica]);
    }

    #[test]
    fn rpc_result_conflicts_with_call_arguments_but_not_global_flags() {
        let parse = |more: &[&'static str]| {
            let args = ["quartet", "--endpoint", "http://gw:8080", "rpc", "--result", "a"];
            Args::try_parse_from(args.iter().chain(more))
        };
        assert!(parse(&[]).is_ok());
        for more in [&["echo"][..], &["--id", "1"], &["--respond-async"]] {
            assert!(parse(more).is_err(), "{more:?}");
        }
    }
}
