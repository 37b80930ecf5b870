//! The real client libraries of a long soak run, each in a Python process.
//!
//! A process gets the addresses of its protocol and a token as arguments. It prints one line when
//! it has started, and one for each command. It exits if a check fails.
//!
//! - `check`: waits for new acknowledgements, suspends the writes, and checks the whole history.
//! - `resume`: continues the writes.
//! - `progress INDEX...`: waits until each client advances, except those that stay with a node
//!   whose index in the addresses is not listed.

use std::ffi::OsString;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::Instant;

use super::deployment::Service;
use crate::member::Location;
use crate::network::MEMBERS;

/// The name of each protocol, which is also that of its settings, and the service that has it.
const PROTOCOLS: [(&str, Service); 4] = [
    ("amqp", Service::Broker),
    ("kafka", Service::Broker),
    ("nats", Service::Broker),
    ("redis", Service::Replica),
];

/// The client of one protocol.
struct Library {
    protocol: &'static str,
    service: Service,
    /// The interpreter that `scripts/chaos soak` has installed the client into.
    python: OsString,
    /// The port of the listener on each node of the service.
    ports: Vec<u16>,
    process: Option<(Child, Lines<BufReader<ChildStdout>>)>,
}

impl Library {
    fn address(&self, node: usize, location: &Location) -> String {
        format!("{}:{}", location.address, self.ports[node - self.service.nodes().start])
    }

    fn addresses(&self, locations: &[Location]) -> Vec<String> {
        self.service.nodes().map(|node| self.address(node, &locations[node])).collect()
    }

    async fn start(&mut self, locations: &[Location], token: &str) {
        let mut process = Command::new(&self.python)
            .args(["-m", &format!("clients.{}_checks.soak", self.protocol)])
            .args([&self.addresses(locations).join(","), token])
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the client starts");
        let mut lines = BufReader::new(process.stdout.take().expect("a pipe")).lines();
        lines.next_line().await.ok().flatten().expect("the client connects");
        self.process = Some((process, lines));
    }

    async fn command(&mut self, command: &[u8]) -> Option<String> {
        let (process, lines) = self.process.as_mut()?;
        let input = process.stdin.as_mut().expect("a pipe");
        input.write_all(command).await.expect("the client is running");
        Some(lines.next_line().await.ok().flatten().expect("the client's check passes"))
    }
}

pub(super) struct Libraries {
    installed: Vec<Library>,
}

impl Libraries {
    pub(super) fn new() -> Self {
        let ports: [u16; PROTOCOLS.len() * MEMBERS] = testkit::free_ports();
        let mut installed = Vec::new();
        for ((protocol, service), ports) in PROTOCOLS.into_iter().zip(ports.chunks(MEMBERS)) {
            let variable = format!("SOAK_{}_PYTHON", protocol.to_uppercase());
            if let Some(python) = std::env::var_os(variable) {
                let ports = ports.to_vec();
                installed.push(Library { protocol, service, python, ports, process: None });
            }
        }
        Self { installed }
    }

    /// Returns the addresses of a service's listeners, or none if the run has no client for them.
    pub(super) fn addresses(&self, service: Service, locations: &[Location]) -> Vec<String> {
        let libraries = self.installed.iter().filter(|library| library.service == service);
        libraries.flat_map(|library| library.addresses(locations)).collect()
    }

    /// Returns the lines of a node's configuration that start its listeners.
    pub(super) fn settings(&self, node: usize, location: &Location) -> String {
        let line = |library: &Library| {
            format!("{}.listen = [{:?}]\n", library.protocol, library.address(node, location))
        };
        let is_served = |library: &&Library| library.service.nodes().contains(&node);
        self.installed.iter().filter(is_served).map(line).collect()
    }

    pub(super) async fn start(&mut self, locations: &[Location], token: &str) {
        for library in &mut self.installed {
            library.start(locations, token).await;
        }
    }

    pub(super) async fn check_and_suspend(&mut self, service: Service) {
        for library in self.of_service(service) {
            if let Some(summary) = library.command(b"check\n").await {
                println!("  checked {summary}");
            }
        }
    }

    /// Waits until each client that can use one of the `healthy` nodes advances.
    pub(super) async fn await_progress(&mut self, service: Service, healthy: &[usize]) {
        let index = |node: &usize| (node - service.nodes().start).to_string();
        let indexes: Vec<String> = healthy.iter().map(index).collect();
        let command = format!("progress {}\n", indexes.join(" "));
        for library in self.of_service(service) {
            let started = Instant::now();
            if let Some(clients) = library.command(command.as_bytes()).await {
                let seconds = started.elapsed().as_secs_f64();
                println!("  {}: {clients} advance within {seconds:.1} s", library.protocol);
            }
        }
    }

    pub(super) async fn resume(&mut self, service: Service) {
        for library in self.of_service(service) {
            library.command(b"resume\n").await;
        }
    }

    pub(super) fn stop(&mut self) {
        for library in &mut self.installed {
            library.process = None;
        }
    }

    fn of_service(&mut self, service: Service) -> impl Iterator<Item = &mut Library> {
        self.installed.iter_mut().filter(move |library| library.service == service)
    }
}
