//! The real client libraries of a long soak run, each in a Python process.
//!
//! A process gets the addresses of its protocol and a token as arguments. It prints one line when
//! it has started, and one for each command. It exits if a check fails.
//!
//! - `check`: waits for new acknowledgements, suspends the writes, and checks the whole history.
//! - `resume`: continues the writes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::deployment::Service;
use crate::member::Location;

/// The name of each protocol, which is also that of its settings, and the service that has it.
const PROTOCOLS: [(&str, Service); 2] = [("kafka", Service::Broker), ("redis", Service::Replica)];

#[derive(Default)]
pub(super) struct Libraries {
    /// The port of each node's listener.
    ports: [u16; super::GATEWAY],
    processes: BTreeMap<Service, (Child, Lines<BufReader<ChildStdout>>)>,
}

/// Returns the protocol of a service, and the interpreter that `scripts/chaos soak` has installed
/// its client into.
fn client_of(service: Service) -> Option<(&'static str, OsString)> {
    let (protocol, _) = PROTOCOLS.into_iter().find(|(_, owner)| *owner == service)?;
    Some((protocol, std::env::var_os(format!("SOAK_{}_PYTHON", protocol.to_uppercase()))?))
}

impl Libraries {
    pub(super) fn new() -> Self {
        Self { ports: testkit::free_ports(), ..Self::default() }
    }

    fn address(&self, node: usize, location: &Location) -> String {
        format!("{}:{}", location.address, self.ports[node])
    }

    /// Returns the addresses of a service's listeners, or none if the run has no client for them.
    pub(super) fn addresses(&self, service: Service, locations: &[Location]) -> Vec<String> {
        let nodes = service.nodes().filter(|_| client_of(service).is_some());
        nodes.map(|node| self.address(node, &locations[node])).collect()
    }

    /// Returns the line of a node's configuration that starts its listener.
    pub(super) fn setting(&self, node: usize, location: &Location) -> Option<String> {
        let service = Service::ALL.into_iter().find(|service| service.nodes().contains(&node))?;
        let (protocol, _) = client_of(service)?;
        Some(format!("{protocol}.listen = [{:?}]\n", self.address(node, location)))
    }

    pub(super) async fn start(&mut self, locations: &[Location], token: &str) {
        for service in Service::ALL {
            let Some((protocol, python)) = client_of(service) else { continue };
            let addresses = service.nodes().map(|node| self.address(node, &locations[node]));
            let mut process = Command::new(python)
                .args(["-m", &format!("clients.{protocol}_checks.soak")])
                .args([&Vec::from_iter(addresses).join(","), token])
                .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()
                .expect("the client starts");
            let mut lines = BufReader::new(process.stdout.take().expect("a pipe")).lines();
            lines.next_line().await.ok().flatten().expect("the client connects");
            self.processes.insert(service, (process, lines));
        }
    }

    pub(super) async fn check_and_suspend(&mut self, service: Service) {
        if let Some(summary) = self.command(service, b"check\n").await {
            println!("  checked {summary}");
        }
    }

    pub(super) async fn resume(&mut self, service: Service) {
        self.command(service, b"resume\n").await;
    }

    pub(super) fn stop(&mut self) {
        self.processes.clear();
    }

    async fn command(&mut self, service: Service, command: &[u8]) -> Option<String> {
        let (process, lines) = self.processes.get_mut(&service)?;
        let input = process.stdin.as_mut().expect("a pipe");
        input.write_all(command).await.expect("the client is running");
        Some(lines.next_line().await.ok().flatten().expect("the client's check passes"))
    }
}
