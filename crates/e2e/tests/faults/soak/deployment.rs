//! The cluster of a soak run: three nodes of each stateful service and a gateway, with tokens.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::libraries::Libraries;
use crate::cluster::Cluster;
use crate::member::{Location, Member, program};
use crate::network::{Kind, MEMBERS};

/// The number of the gateway, which follows the nodes of the stateful services.
pub(super) const GATEWAY: usize = 3 * MEMBERS;
const SCRUB: &str = "scrub = { interval_seconds = 10, mib_per_second = 32 }\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Replica,
    Coordinator,
    Broker,
}

impl Service {
    pub(super) const ALL: [Self; 3] = [Self::Replica, Self::Coordinator, Self::Broker];

    pub(super) const fn name(self) -> &'static str {
        ["replica", "coordinator", "broker"][self as usize]
    }

    pub(super) const fn nodes(self) -> Range<usize> {
        self as usize * MEMBERS..(self as usize + 1) * MEMBERS
    }

    pub(super) fn peers_of(self, node: usize) -> impl Iterator<Item = usize> {
        self.nodes().filter(move |peer| *peer != node)
    }
}

/// Prepares the cluster without starting it, and returns it with a token. `directory` receives the
/// files that the nodes share.
pub(super) async fn prepare(directory: &Path, libraries: &Libraries) -> (Cluster, String) {
    let new_token = |name, scope: &[&str]| {
        let mut command = Command::new(program("quartet"));
        command.args(["token", "new", name]).args(scope);
        run(command.arg("--file").arg(directory.join("tokens.toml")))
    };
    let admin = new_token("operator", &["--role=admin"]);
    let service = new_token("service", &["--role=read,write", "--prefix=quartet/"]);
    fs::write(directory.join("token"), service).expect("the token file is written");

    let source = directory.join("slow_sync.c");
    let library = directory.join("slow_sync.so");
    fs::write(&source, include_str!("slow_sync.c")).expect("the source file is written");
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]));

    let mut services = Service::ALL.map(|service| [service.name(); MEMBERS]).concat();
    services.push("gateway");
    // 0.1.0 has no scrub, and rejects its settings.
    let has_scrub = run(Command::new(program("quartet-broker")).arg("--help")).contains("salvage");
    let settings = |locations: &[Location], node| {
        let scrub = if has_scrub && node != GATEWAY { SCRUB } else { "" };
        let listeners = libraries.settings(node, &locations[node]);
        format!("{scrub}{listeners}{}", settings(directory, locations, node))
    };
    let mut cluster = Cluster::with_settings(Kind::Cuttable, &services, settings).await;
    for member in &mut cluster.members {
        member.set_token(admin.trim());
        member.set_environment(vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("SLOW_SYNC_FILE", sync_delay_file(member).display().to_string()),
        ]);
    }
    (cluster, admin.trim().to_owned())
}

/// Failure detection has its default timing. Retention and snapshots run far more often.
fn settings(directory: &Path, locations: &[Location], node: usize) -> String {
    let url = |node: usize| format!("http://{}:{}", locations[node].address, locations[node].port);
    let auth = format!("[auth]\ntokens_file = {:?}\n", directory.join("tokens.toml"));
    let discovery = format!(
        "[coordinator]\nendpoints = {:?}\ntoken_file = {:?}\n",
        Service::Coordinator.nodes().map(url).collect::<Vec<_>>(),
        directory.join("token"),
    );
    let Some(service) = Service::ALL.get(node / MEMBERS) else { return auth + &discovery };
    let peer = |node: usize| {
        let name = format!("{}-{}", service.name(), node + 1);
        let peer_url = &locations[node].peer_url;
        match service {
            Service::Replica => {
                format!("{{ name = {name:?}, url = {:?}, peer_url = {peer_url:?} }}", url(node))
            }
            _ => format!("{name} = {peer_url:?}"),
        }
    };
    let peers = service.nodes().map(peer).collect::<Vec<_>>().join(", ");
    match service {
        Service::Replica => format!(
            "{auth}{discovery}[store]\nlog_retention_bytes = 8388608\n\
             [replication]\nfailover = \"lease\"\nmembers = [{peers}]\n"
        ),
        Service::Coordinator => format!(
            "history_seconds = 5\n{auth}[cluster]\nsnapshot_entries = 300\n\
             initial_peers = {{ {peers} }}\n"
        ),
        Service::Broker => format!(
            "{auth}{discovery}[cluster]\nsettle_seconds = 0\ninitial_peers = {{ {peers} }}\n"
        ),
    }
}

/// Returns false for the programs of a release before 0.3.0.
pub(super) fn supports_archiving() -> bool {
    let help = run(Command::new(program("quartet-broker")).args(["restore", "--help"]));
    help.contains("--archive-stream")
}

/// Returns the file that `slow_sync.c` reads.
pub(super) fn sync_delay_file(member: &Member) -> PathBuf {
    member.log_file().with_file_name("sync-delay")
}

/// Runs a command that must succeed, and returns its output.
pub(super) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
