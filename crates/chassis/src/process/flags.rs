//! The command line, the same for every service.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};
use clap_complete::Shell;

use super::healthcheck::CertificateFiles;
use super::preflight::Target;
use crate::VERSION;
use crate::config::Sources;

#[derive(Debug)]
pub(super) enum Invocation {
    Run(Task, Sources),
    Man,
    Completion(Shell),
}

/// The commands that need the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Serve,
    CheckConfig(Target),
    /// With the client certificate from the flags.
    Healthcheck(Option<CertificateFiles>),
}

/// Flags that stand for a key: (key, flag, placeholder, help).
const KEYS: [(&str, &str, &str, &str); 5] = [
    (
        "listen",
        "listen",
        "ADDR",
        "Address of the client API: HOST:PORT, or :PORT for all interfaces",
    ),
    ("peer_listen", "peer-listen", "ADDR", "Address for traffic from other nodes of this service"),
    ("data_dir", "data-dir", "DIR", "Directory for all durable state"),
    (
        "secrets_dir",
        "secrets-dir",
        "DIR",
        "Directory with the certificates and tokens of this host",
    ),
    ("node", "node", "NAME", "Node name, unique among the nodes of this service"),
];

/// Flag of the services that have the setting `force_new_cluster`.
const FORCE_NEW_CLUSTER: &str = "force-new-cluster";

const NOTES: &str = "\
Without arguments, the service runs as a single node on 127.0.0.1 and stores its data under ./data.

Settings are read from these sources, and later ones win: defaults, the configuration file,
environment variables, flags. The variable for a setting is its key in upper case with the prefix
QUARTET_ and two underscores for each dot, such as QUARTET_LIMITS__MAX_IN_FLIGHT.

The exit status is 0 after a graceful shutdown, 1 if the service fails, and 2 for invalid arguments
or settings.";

/// Parses the command line. `Err` is a usage error, or the requested help or version text.
pub(super) fn parse(
    command: &Command,
    arguments: Vec<String>,
    environment: &[(String, String)],
) -> Result<Invocation, clap::Error> {
    let matches = command.clone().try_get_matches_from(arguments)?;
    let (task, after) = match matches.subcommand() {
        None => (Task::Serve, None),
        Some(("check-config", after)) if after.get_flag("other-host") => {
            (Task::CheckConfig(Target::OtherHost), Some(after))
        }
        Some(("check-config", after)) => (Task::CheckConfig(Target::ThisHost), Some(after)),
        Some(("healthcheck", after)) => {
            let file = |flag| after.get_one::<PathBuf>(flag).cloned();
            let files = file("cert-file").zip(file("key-file"));
            let files = files.map(|(certificate, key)| CertificateFiles { certificate, key });
            (Task::Healthcheck(files), Some(after))
        }
        Some(("man", _)) => return Ok(Invocation::Man),
        Some(("completion", after)) => {
            return Ok(Invocation::Completion(*after.get_one("shell").expect("it is required")));
        }
        Some((name, _)) => {
            let message = format!("`{name}` must be the first argument");
            return Err(command.clone().error(ErrorKind::ArgumentConflict, message));
        }
    };
    let from_variable =
        environment.iter().find(|(name, value)| name == "QUARTET_CONFIG" && !value.is_empty());
    let file = from_variable.map(|(_, path)| path.into());
    let mut sources = Sources { file, variables: environment.to_vec(), ..Sources::default() };
    sources.is_for_other_host = task == Task::CheckConfig(Target::OtherHost);
    for matches in std::iter::once(&matches).chain(after) {
        add_flags(&mut sources, matches);
    }
    Ok(Invocation::Run(task, sources))
}

/// Builds the command line of a service, with its own `help` text and `subcommands`.
pub(super) fn command(service: &'static str, help: &str, subcommands: Vec<Command>) -> Command {
    let name = format!("quartet-{service}");
    let other_host = Arg::new("other-host").long("other-host").action(ArgAction::SetTrue).help(
        "Check settings that are meant for another machine: only warn about missing files, and \
         skip the checks of addresses and the data directory",
    );
    let check_config = Command::new("check-config")
        .about("Validate the settings and the files they refer to, and print the effective values")
        .args(setting_flags())
        .arg(other_host);
    let healthcheck = Command::new("healthcheck")
        .about("Query /readyz of the running service; exit with 0 if it is ready and 1 if not")
        .args(setting_flags())
        .args(client_certificate_flags());
    let shell = Arg::new("shell")
        .value_name("SHELL")
        .value_parser(value_parser!(Shell))
        .required(true)
        .help("Shell to generate the script for");
    Command::new(service)
        .display_name(name.clone())
        .bin_name(name)
        .version(VERSION)
        .about(about(service))
        .after_help(format!("{NOTES}\n\n{help}").trim_end().to_owned())
        .args(setting_flags())
        .subcommands([check_config, healthcheck])
        .subcommands(subcommands)
        .subcommand(Command::new("completion").about("Print a shell completion script").arg(shell))
        .subcommand(Command::new("man").about("Print the man page in roff format"))
}

/// Adds `--force-new-cluster` to every command that reads the settings.
pub(super) fn with_force_new_cluster(command: Command) -> Command {
    let flag = Arg::new(FORCE_NEW_CLUSTER).long(FORCE_NEW_CLUSTER).action(ArgAction::SetTrue).help(
        "After the permanent loss of a majority, continue with this node's data as the only \
         member. Writes that did not reach this node are lost",
    );
    command
        .mut_subcommands(|subcommand| match subcommand.get_name() {
            "check-config" | "healthcheck" => subcommand.arg(flag.clone()),
            _ => subcommand,
        })
        .arg(flag)
}

/// These are not clap's global arguments, which would apply to every subcommand and would drop a
/// `--set` before the subcommand if another one follows it.
fn setting_flags() -> Vec<Arg> {
    let file = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .value_hint(ValueHint::FilePath)
        .help("TOML configuration file [env: QUARTET_CONFIG]");
    let set = Arg::new("set").long("set").value_name("KEY=VALUE").action(ArgAction::Append).help(
        "Override any setting, as in --set limits.max_in_flight=100. Lists are comma-separated \
             or JSON. Can be repeated",
    );
    let insecure = Arg::new("insecure")
        .long("insecure")
        .action(ArgAction::SetTrue)
        .help("Allow listening on non-loopback addresses without authentication");
    let keys = KEYS.map(|(_, flag, placeholder, help)| {
        let arg = Arg::new(flag).long(flag).value_name(placeholder).help(help);
        // An unset shell variable must not turn security off.
        if flag == "secrets-dir" { arg.value_parser(NonEmptyStringValueParser::new()) } else { arg }
    });
    [file].into_iter().chain(keys).chain([insecure, set]).collect()
}

fn client_certificate_flags() -> [Arg; 2] {
    let flag = |name: &'static str, other: &'static str| {
        let flag = Arg::new(name).long(name).value_name("FILE").requires(other);
        flag.value_parser(value_parser!(PathBuf)).value_hint(ValueHint::FilePath)
    };
    [
        flag("cert-file", "key-file").help(
            "PEM file with a client certificate, for a node that requires one. Default: \
             tls.certificate_file",
        ),
        flag("key-file", "cert-file").help("PEM file with the private key of --cert-file"),
    ]
}

fn about(service: &str) -> &'static str {
    match service {
        "coordinator" => "Linearizable key-value store with watches, leases and service discovery",
        "broker" => "Message broker with topics, subscriptions and work queues over HTTP",
        "replica" => "Primary-replica key-value store over HTTP",
        "gateway" => "API gateway with routing, retries, circuit breaking and RPC over HTTP",
        _ => "HTTP service",
    }
}

fn add_flags(sources: &mut Sources, matches: &ArgMatches) {
    if let Some(file) = matches.get_one::<PathBuf>("config") {
        sources.file = Some(file.clone());
    }
    for (key, flag, ..) in KEYS {
        sources.flags.extend(matches.get_one::<String>(flag).map(|text| (key, text.clone(), flag)));
    }
    if matches.get_flag("insecure") {
        sources.flags.push(("insecure", "true".to_owned(), "insecure"));
    }
    if matches!(matches.try_get_one::<bool>(FORCE_NEW_CLUSTER), Ok(Some(true))) {
        sources.flags.push(("force_new_cluster", "true".to_owned(), FORCE_NEW_CLUSTER));
    }
    sources.assignments.extend(matches.get_many::<String>("set").into_iter().flatten().cloned());
}

#[cfg(test)]
mod tests {
    use super::super::manual;
    use super::*;

    fn with_restore() -> Command {
        let from = Arg::new("from").long("from").help("Backup file");
        let restore = Command::new("restore").about("Restore a backup").arg(from);
        command("broker", "", vec![restore])
    }

    fn read(arguments: &[&str]) -> (Task, Sources) {
        let arguments = ["quartet-broker"].iter().chain(arguments).map(|text| (*text).to_owned());
        let environment = [("QUARTET_CONFIG".to_owned(), "a.toml".to_owned())];
        match parse(&with_restore(), arguments.collect(), &environment).unwrap() {
            Invocation::Run(task, sources) => (task, sources),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_are_accepted_before_and_after_subcommand() {
        let (task, sources) =
            read(&["--node", "n1", "--set", "a=1", "check-config", "--set", "b=2"]);
        assert_eq!(task, Task::CheckConfig(Target::ThisHost));
        assert_eq!(sources.flags, [("node", "n1".to_owned(), "node")]);
        assert_eq!(sources.assignments, ["a=1", "b=2"]);
        let (task, sources) = read(&["healthcheck", "--listen", "127.0.0.1:1", "--insecure"]);
        assert_eq!((task, sources.flags.len()), (Task::Healthcheck(None), 2));
        assert_eq!(read(&[]).0, Task::Serve);
    }

    #[test]
    fn empty_secrets_dir_flag_is_rejected() {
        let arguments = ["quartet-broker", "--secrets-dir", ""].map(str::to_owned);
        assert!(parse(&with_restore(), arguments.to_vec(), &[]).is_err());
    }

    #[test]
    fn command_definition_is_valid() {
        with_restore().debug_assert();
    }

    #[test]
    fn config_flag_overrides_config_variable() {
        assert_eq!(read(&[]).1.file, Some("a.toml".into()));
        assert_eq!(read(&["--config", "b.toml"]).1.file, Some("b.toml".into()));
    }

    #[test]
    fn man_page_and_completions_include_service_subcommands() {
        let page = manual::man_page(&with_restore()).unwrap();
        for part in [".TH quartet-broker 1", ".SS \"quartet-broker restore\"", "Backup file"] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert_eq!(page.matches("TOML configuration file").count(), 1, "{page}");
        let script = manual::completion_script(with_restore(), Shell::Bash);
        assert!(script.contains("quartet-broker") && script.contains("--from"), "{script}");
    }
}
