//! The continuous backups of a soak run: one archiver for each stateful service.
//!
//! An archive is restored before each recovery of its service and at the end of the run. No scheduled
//! base falls into a run, so these restores replay the changes that were archived during the faults.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::Value;
use testkit::{Process, free_ports};

use super::Soak;
use super::clients::stored_keys;
use super::deployment::{Service, run, supports_archiving};
use super::http::{get, require, until};
use crate::broker::{self, QUEUE, TOPIC};
use crate::cluster::Endpoint;
use crate::member::{Location, Member, program};
use crate::network::MEMBERS;

pub(super) struct Archive {
    directory: PathBuf,
    /// The arguments of `quartet-backup`, apart from the archive.
    arguments: Vec<String>,
    archiver: Process,
}

/// Starts the archivers, unless the programs are of a release without them.
pub(super) fn start(
    directory: &Path,
    endpoints: &[Endpoint],
    token: &str,
) -> BTreeMap<Service, Archive> {
    let mut archives = BTreeMap::new();
    if !supports_archiving() {
        testkit::skip("the services are not archived, because their release cannot be");
        return archives;
    }
    for service in Service::ALL {
        let directory = directory.join(format!("{}-archive", service.name()));
        let urls: Vec<&str> = endpoints[service.nodes()].iter().map(|node| &*node.url).collect();
        let arguments = ["run", service.name(), "--token", token, "--endpoint", &urls.join(",")];
        let arguments = arguments.map(str::to_owned).to_vec();
        let archiver = spawn_archiver(&directory, &arguments);
        archives.insert(service, Archive { directory, arguments, archiver });
    }
    archives
}

fn spawn_archiver(directory: &Path, arguments: &[String]) -> Process {
    let mut command = Command::new(program("quartet-backup"));
    command.args(arguments).arg("--to").arg(directory).env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
    let archiver = Process::spawn("the archiver", &mut command, directory.with_extension("log"));
    archiver.expect("the archiver starts")
}

impl Archive {
    /// Restarts the archiver so that it accepts a cluster that does not know its ancestors.
    pub(super) async fn allow_other_cluster(&mut self) {
        self.archiver.kill().await.expect("SIGKILL is delivered");
        let arguments = [&self.arguments[..], &["--allow-other-cluster".to_owned()]].concat();
        self.archiver = spawn_archiver(&self.directory, &arguments);
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(program("quartet-backup"));
        command.args([name, "--json", "--from"]).arg(&self.directory);
        command
    }

    /// Waits until the archive has every write that was acknowledged before this call, and returns its
    /// listing.
    pub(super) async fn await_present(&mut self) -> Value {
        let now_ms = UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis();
        until("the archive reaches the present", async || {
            let status = self.archiver.exit_status();
            assert!(status.is_none(), "the archiver has exited: {}", self.archiver.log());
            let output = self.command("list").output().expect("quartet-backup starts");
            let listing: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let newest = listing["ranges"].as_array().and_then(|ranges| ranges.last());
            let newest_ms = newest.and_then(|range| range["until"]["time_ms"].as_u64());
            let is_present = newest_ms.is_some_and(|time_ms| u128::from(time_ms) > now_ms);
            require(is_present, self.archiver.log_tail(10)).map(|()| listing)
        })
        .await
    }

    /// Restores the newest point into a single node on loopback, and starts it.
    async fn restore(&self, service: Service) -> Member {
        let [port, peer_port] = free_ports();
        let location = Location {
            address: Ipv4Addr::LOCALHOST,
            port,
            peer_port,
            namespace: None,
            peer_url: format!("http://127.0.0.1:{peer_port}"),
            forwarding_port: port,
        };
        let name = format!("restored-{}", service.name());
        let mut member = Member::new(service.name(), name, location, String::new());
        let mut restore = self.command("restore");
        restore.arg("--data-dir").arg(member.data_dir());
        tokio::task::block_in_place(|| run(&mut restore));
        member.spawn();
        member.ready().await;
        member
    }
}

impl Soak {
    /// Restores the archive of `service`, and checks that it has exactly the acknowledged data. The
    /// caller must have suspended the service's clients, and drained those of the broker.
    pub(super) async fn check_archive(&mut self, service: Service) {
        let Some(archive) = self.archives.get_mut(&service) else { return };
        let listing = archive.await_present().await;
        assert_eq!(listing["defects"], Value::Array(Vec::new()), "the archive has defects");
        let member = archive.restore(service).await;
        let mut restored = self.clients.endpoints[service.nodes().start].clone();
        restored.url = member.url("");
        restored.client = member.client().clone();
        let count = match service {
            Service::Broker => self.check_restored_broker(&restored).await,
            _ => self.check_restored_store(service, &restored).await,
        };
        assert!(!member.log().contains("panicked"), "{} has panicked", member.name());
        let gaps = listing["gaps"].as_array().into_iter().flatten();
        println!("  restored and checked {count} records of the {}", service.name());
        for gap in gaps {
            println!("  its archive has a gap: {gap}");
        }
    }

    /// Returns the number of restored keys.
    async fn check_restored_store(&self, service: Service, restored: &Endpoint) -> usize {
        let keys = until("the restored node lists its keys", async || {
            stored_keys(service, restored).await
        })
        .await;
        self.clients.check_contents(service, &keys);
        keys.len()
    }

    /// Returns the number of restored messages.
    async fn check_restored_broker(&self, restored: &Endpoint) -> usize {
        let stored = broker::read_all(&vec![restored.clone(); MEMBERS]).await;
        let checked = self.messages.record().lock().expect("mutex is not poisoned").check(&stored);
        checked.expect("the restored broker has the acknowledged messages");
        // The restored broker has no consumers, so a lost ack leaves a backlog.
        until("the restored broker has every ack", async || {
            let queue = get(restored, QUEUE).await?;
            let subscription = get(restored, &format!("{TOPIC}/subscriptions/all")).await?;
            require(queue["stats"]["messages"] == 0, queue)?;
            require(subscription["stats"]["lag"] == 0, subscription)
        })
        .await;
        stored.iter().map(BTreeMap::len).sum()
    }
}
