//! Dispatches the parsed command line to its command.

use std::ffi::OsStr;
use std::path::Path;

use anyhow::{Context, ensure};
use clap::CommandFactory;

use crate::args::{Args, Command, GlobalArgs, UpArgs, endpoints_or_variable};
use crate::cluster::{Cluster, Service, control, described, down, listeners, monitor, status, up};
use crate::commands::definitions::{apply, export};
use crate::commands::replica::ReplicaCommand;
use crate::commands::{
    Session, backup, bench, broker, capture, consumer_group, coordinator, doctor, election,
    exchange, gateway, kv, lease, live, lock, queue, raw_request, replica, rpc, safe_to_stop,
    service, storage_limit, sub, token, top, topic, trace, transaction, wait,
};
use crate::endpoints::Endpoints;
use crate::experiment;
use crate::http::{Http, is_flag};
use crate::output::{self, Output};
use crate::{companion, demo, init, stdout};

/// Executes the parsed command line.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    warn_of_ineffective_flags(&args);
    let Args { global, certificate, command } = args;
    if may_follow_stream(&command) {
        stdout::exit_on_failure();
    }
    if let Command::Backup(args) = &command {
        let program = companion::find_program(backup::PROGRAM)?;
        return backup::run(args, companion::command(&program, &global, &certificate));
    }
    let GlobalArgs { output, endpoint, token, ca_file, port_offset } = global;
    let http = || Http::new(token.as_deref(), ca_file.as_deref(), &certificate);
    let endpoints = if calls_service(&command) {
        connect(&http()?, endpoint, &command, port_offset).await?
    } else {
        Endpoints::unprobed(split(endpoint.as_deref()))
    };
    let session = || Session::new(http()?, output, endpoints, port_offset);
    match command {
        Command::Up(args) => up(args, port_offset, output).await,
        Command::Down { data, wipe } => {
            down::run(&Cluster::new(&data.data, port_offset)?, wipe).await
        }
        Command::Status(data) => status::run(&Cluster::new(&data.data, port_offset)?, output).await,
        Command::Wait(args) => wait::run(&http()?, args, port_offset).await,
        Command::Node(command) => control::run(command, output).await,
        Command::Demo(args) => demo::run(args, port_offset).await,
        Command::Experiment(name) => experiment::run(name, port_offset).await,
        Command::Kv(args) => kv::run(&session()?, args).await,
        Command::Topic(command) => topic::run(&session()?, command).await,
        Command::Sub(command) => sub::run(&session()?, command).await,
        Command::ConsumerGroup(command) => consumer_group::run(&session()?, command).await,
        Command::Transaction(command) => transaction::run(&session()?, command).await,
        Command::Queue(command) => queue::run(&session()?, command).await,
        Command::Exchange(command) => exchange::run(&session()?, command).await,
        Command::Live(command) => live::run(&session()?, command).await,
        Command::StorageLimit(command) => storage_limit::run(&session()?, command).await,
        Command::Capture(command) => capture::run(&session()?, command).await,
        Command::Broker(command) => broker::run(&session()?, command).await,
        Command::Replica(command) => replica::run(&session()?, command).await,
        Command::Coordinator(command) => coordinator::run(&session()?, command).await,
        Command::Lease(command) => lease::run(&session()?, command).await,
        Command::Lock(command) => lock::run(&session()?, command).await,
        Command::LockCleanup(args) => lock::clean_up(args),
        Command::Election(command) => election::run(&session()?, command).await,
        Command::Service(command) => service::run(&session()?, command).await,
        Command::Rpc(args) => rpc::run(&session()?, args).await,
        Command::Method(command) => gateway::method(&session()?, command).await,
        Command::Route(command) => gateway::route(&session()?, command).await,
        Command::Site(command) => gateway::site(&session()?, command).await,
        Command::Export(args) => export::run(&session()?, args).await,
        Command::Apply(args) => apply::run(&session()?, args).await,
        Command::Api(args) => raw_request::run(&session()?, args).await,
        Command::Availability => gateway::availability(&session()?).await,
        Command::Top(args) => top::run(&session()?, args).await,
        Command::Doctor => doctor::run(&session()?).await,
        Command::SafeToStop(args) => safe_to_stop::run(&session()?, args).await,
        Command::Upstreams => gateway::upstreams(&session()?).await,
        Command::Init(args) => init::run(&args, port_offset, output),
        Command::Token(command) => token::run(command, output),
        Command::Trace(args) => trace::run(&session()?, &args).await,
        Command::Backup(_) => unreachable!("it has replaced this process"),
        Command::Bench(args) => bench::run(args, port_offset, output),
        Command::Completion { shell } => {
            print_completion(shell);
            Ok(())
        }
        Command::Man { to } => write_manual(to.as_deref()),
    }
}

fn warn_of_ineffective_flags(args: &Args) {
    for flag in ineffective_flags(args) {
        output::note!("warning: {flag} has no effect on this command");
    }
}

fn print_completion(shell: clap_complete::Shell) {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "quartet", &mut script);
    output::bytes(&script);
}

/// Writes the man pages into `directory`, or the main page to the standard output.
fn write_manual(directory: Option<&Path>) -> anyhow::Result<()> {
    if let Some(directory) = directory {
        return clap_mangen::generate_to(Args::command(), directory)
            .with_context(|| format!("cannot write to {}", directory.display()));
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(Args::command()).render(&mut page)?;
    output::bytes(&page);
    Ok(())
}

/// Returns true if the command sends its requests to any healthy node of a service.
const fn calls_service(command: &Command) -> bool {
    !is_local(command)
        && !matches!(
            command,
            Command::SafeToStop(_)
                | Command::Wait(_)
                | Command::Trace(_)
                | Command::Replica(ReplicaCommand::Restore { .. })
        )
}

/// Returns true if the command can print until it is interrupted. `kv` and `api` otherwise print only
/// as their last step.
const fn may_follow_stream(command: &Command) -> bool {
    matches!(
        command,
        Command::Kv(_)
            | Command::Api(_)
            | Command::Top(_)
            | Command::Topic(topic::TopicCommand::Follow { .. })
            | Command::Queue(queue::QueueCommand::Stream(_))
            | Command::Live(live::LiveCommand::Subscribe(_) | live::LiveCommand::Reply(_))
            | Command::Replica(ReplicaCommand::Changes { .. })
            | Command::Election(election::ElectionCommand::Observe { .. })
            | Command::Service(service::ServiceCommand::Watch { .. })
    )
}

const fn prints_no_data(command: &Command) -> bool {
    matches!(
        command,
        Command::Down { .. }
            | Command::Demo(_)
            | Command::Experiment(_)
            | Command::LockCleanup(_)
            | Command::Completion { .. }
            | Command::Man { .. }
    )
}

const fn is_local(command: &Command) -> bool {
    prints_no_data(command)
        || matches!(
            command,
            Command::Up(_)
                | Command::Status(_)
                | Command::Node(_)
                | Command::Init(_)
                | Command::Token(_)
                | Command::Bench(_)
        )
}

/// Returns the service of which the command can use any node in the local cluster. That cluster has only
/// one gateway.
const fn replicated_service(command: &Command) -> Option<Service> {
    match command {
        Command::Kv(args) => Some(args.service()),
        Command::Api(args) => Some(args.service),
        Command::Topic(_)
        | Command::Sub(_)
        | Command::ConsumerGroup(_)
        | Command::Transaction(_)
        | Command::Queue(_)
        | Command::Exchange(_)
        | Command::Live(_)
        | Command::StorageLimit(_)
        | Command::Capture(_)
        | Command::Broker(_)
        | Command::Export(_)
        | Command::Apply(_) => Some(Service::Broker),
        Command::Coordinator(_)
        | Command::Lease(_)
        | Command::Lock(_)
        | Command::Election(_)
        | Command::Service(_) => Some(Service::Coordinator),
        Command::Replica(_) if !promotes_receiver(command) => Some(Service::Replica),
        _ => None,
    }
}

const fn promotes_receiver(command: &Command) -> bool {
    matches!(command, Command::Replica(ReplicaCommand::Promote { node: None }))
}

/// Probes the endpoints of `--endpoint`, or else those of `QUARTET_ENDPOINT`, or else the local cluster.
async fn connect(
    http: &Http,
    list: Option<String>,
    command: &Command,
    port_offset: u16,
) -> anyhow::Result<Endpoints> {
    let list = endpoints_or_variable(list)?;
    if list.is_none()
        && let Some(service) = replicated_service(command)
    {
        // The data directory is a placeholder: the ports do not depend on it.
        let cluster = Cluster::new(Path::new("data"), port_offset)?;
        return Endpoints::local(http, &cluster, service).await;
    }
    let endpoints = Endpoints::connect(http, split(list.as_deref())).await?;
    ensure!(
        !(promotes_receiver(command) && endpoints.is_balanced()),
        "name the node to promote, because any node could receive this request"
    );
    Ok(endpoints)
}

fn split(list: Option<&str>) -> Vec<String> {
    list.into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect()
}

/// Returns the global flags that were given although the command does not use them.
fn ineffective_flags(Args { global, certificate, command }: &Args) -> Vec<&'static str> {
    let is_local = is_local(command);
    // An environment variable applies to all commands of a shell, so it causes no warning.
    let token = global.token.as_deref().map(OsStr::new);
    let token_file = certificate.token_file.as_deref().map(Path::as_os_str);
    let ignores_token_file = is_local || is_flag(token, "QUARTET_TOKEN");
    let ca_file = global.ca_file.as_deref().map(Path::as_os_str);
    let cert_file = certificate.cert_file.as_deref().map(Path::as_os_str);
    let key_file = certificate.key_file.as_deref().map(Path::as_os_str);
    let is_wait = matches!(command, Command::Wait(_));
    let flags = [
        ("--endpoint", (is_local || is_wait) && global.endpoint.is_some()),
        ("--token", is_local && is_flag(token, "QUARTET_TOKEN")),
        ("--token-file", ignores_token_file && is_flag(token_file, "QUARTET_TOKEN_FILE")),
        ("--ca-file", is_local && is_flag(ca_file, "QUARTET_CA_FILE")),
        ("--cert-file", is_local && is_flag(cert_file, "QUARTET_CERT_FILE")),
        ("--key-file", is_local && is_flag(key_file, "QUARTET_KEY_FILE")),
        ("--output", (prints_no_data(command) || is_wait) && global.output == Output::Json),
    ];
    flags.into_iter().filter_map(|(flag, is_ineffective)| is_ineffective.then_some(flag)).collect()
}

async fn up(args: UpArgs, port_offset: u16, output: Output) -> anyhow::Result<()> {
    let mode = match (args.detach, args.no_wait) {
        (false, _) => up::Mode::Foreground,
        (true, false) => up::Mode::Detached,
        (true, true) => up::Mode::DetachedWithoutWaiting,
    };
    if let Some(owner) = args.owner {
        monitor::check_owner(owner)?;
    }
    let options = up::Options { mode, owner: args.owner, output };
    let cluster = Cluster::new(&args.data.data, port_offset)?;
    if let Some(file) = &args.file {
        ensure!(
            port_offset == 0,
            "--port-offset cannot be used with --file, whose nodes get free ports; for a fixed \
             port, set `listen` in a node's `settings`"
        );
        return described::run(&cluster, file, &args.otlp, options).await;
    }
    let mut plan = up::Plan::new(args.nodes, args.replicas, &args.only)?;
    plan.otlp = args.otlp.endpoint;
    plan.trace_detail = args.otlp.detail;
    plan.listeners = listeners::select(&cluster, &plan.nodes);
    up::run(&cluster, &plan, options).await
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
}
