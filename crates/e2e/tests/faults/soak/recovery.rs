//! Restores and forced recoveries, as the runbooks in `docs/operations` describe them.
//!
//! The service's clients are suspended meanwhile, so no acknowledged write may be lost, and the
//! history continues in the recovered cluster. The other services keep running. So does the service's
//! archiver, which must continue its archive with a new base.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use reqwest::Method;
use serde_json::json;

use super::Soak;
use super::deployment::{Service, run};
use super::faults::Fault;
use super::http::{REQUEST_TIMEOUT, readiness, require, text, until};

impl Soak {
    pub(super) async fn recover(&mut self, fault: Fault, service: Service, node: usize) {
        let clients = Arc::clone(&self.clients);
        let _suspended = clients.gates[service as usize].write().await;
        self.libraries.check_and_suspend(service).await;
        if service == Service::Broker {
            self.messages.drain(&clients.endpoints[node]).await;
        }
        Box::pin(self.check_archive(service)).await;
        let backup = until("the node serves a backup", async || {
            let request = clients.endpoints[node].request(Method::GET, "/v1/snapshot");
            let request = request.timeout(4 * REQUEST_TIMEOUT);
            let download = async { request.send().await?.error_for_status()?.bytes().await };
            download.await.map_err(|error| error.to_string())
        })
        .await;
        self.await_redundancy(service).await;
        for node in service.nodes() {
            self.cluster.members[node].kill().await;
        }
        for peer in service.peers_of(node) {
            self.cluster.members[peer].leave().await;
        }
        // A snapshot of the replica service does not name its cluster.
        if (service, fault) == (Service::Replica, Fault::Restore)
            && let Some(archive) = self.archives.get_mut(&service)
        {
            archive.allow_other_cluster().await;
        }
        match fault {
            Fault::Restore => self.restore(service, node, &backup).await,
            _ => self.force(node).await,
        }
        for peer in service.peers_of(node) {
            self.add_member(service, node, peer).await;
        }
        if service == Service::Broker {
            self.messages.resume(&mut self.rng);
        }
        self.libraries.resume(service).await;
    }

    async fn restore(&mut self, service: Service, node: usize, backup: &[u8]) {
        let member = &mut self.cluster.members[node];
        let file = self.directory.path().join("backup");
        fs::write(&file, backup).expect("the backup is written");
        member.leave().await;
        let mut command = Command::new(member.program());
        command.args(["restore", "--from"]).arg(file).arg("--data-dir").arg(member.data_dir());
        if service == Service::Coordinator {
            let cluster = format!("--initial-cluster={}={}", member.name(), member.peer_url());
            command.args(["--name", member.name(), &cluster]);
        }
        // Releases before 0.5.0 suspend nothing by default, and reject the value.
        let help = run(Command::new(member.program()).args(["restore", "--help"]));
        if service == Service::Broker && help.contains("`none`") {
            command.arg("--suspend=none");
        }
        run(&mut command);
        let mut launch = member.launch();
        let settings = member.settings().lines().filter(|line| !line.starts_with("initial_"));
        let mut settings = settings.collect::<Vec<_>>().join("\n");
        if service == Service::Broker {
            settings += &format!("\ninitial_peers.{} = {:?}", member.name(), member.peer_url());
        }
        launch.settings = Some(settings);
        self.cluster.spawn_with(node, &launch);
    }

    async fn force(&mut self, node: usize) {
        let mut launch = self.cluster.members[node].launch();
        launch.settings = launch.settings.map(|rest| format!("force_new_cluster = true\n{rest}"));
        self.cluster.spawn_with(node, &launch);
        until("the survivor is ready", async || readiness(&self.clients.endpoints[node]).await)
            .await;
        self.cluster.members[node].terminate().await;
        self.cluster.spawn(node);
    }

    async fn add_member(&mut self, service: Service, survivor: usize, node: usize) {
        if service == Service::Replica {
            return self.cluster.spawn(node);
        }
        let endpoints = &self.clients.endpoints;
        let member = &mut self.cluster.members[node];
        let body = json!({ "name": member.name(), "peer_url": member.peer_url() });
        until("the member is added", async || {
            let request = endpoints[survivor].request(Method::POST, "/v1/cluster/members");
            let Err(error) = text(request.json(&body)).await else { return Ok(()) };
            require(error.contains("already-exists"), error)
        })
        .await;
        member.join_existing();
        self.cluster.spawn(node);
        if service == Service::Coordinator {
            let name = self.cluster.members[node].name();
            until("the member is promoted", async || {
                require(crate::membership::promote(&endpoints[survivor], name).await, name)
            })
            .await;
        }
        until("the new member is ready", async || readiness(&endpoints[node]).await).await;
    }
}
