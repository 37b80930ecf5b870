//! A running cluster of one system.

use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::timeout;

use super::readiness::{PROBE_TIMEOUT, Probe};
use super::server::{Server, ServerSpec};
use super::system::System;
use crate::etcd_api;
use crate::host::{self, ContextSwitches, Memory};
use crate::load::Endpoint;
use crate::poll::poll;

/// Long enough for a leader election on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const NOT_STARTED: &str = "the benchmark did not start this server";

pub(crate) struct Cluster {
    pub(crate) system: System,
    pub(super) version: String,
    pub(crate) members: Vec<Member>,
    probe: Probe,
    /// A process that the members depend on. It is not measured.
    pub(super) sidecar: Option<Server>,
}

pub(crate) struct Member {
    pub(crate) endpoint: Endpoint,
    /// `None` for a server given with `--endpoints`.
    pub(crate) process: Option<Server>,
}

impl Cluster {
    /// Returns the cluster once all members pass `probe`.
    pub(super) async fn ready(
        system: System,
        members: Vec<Member>,
        probe: Probe,
    ) -> anyhow::Result<Self> {
        let mut cluster = Self { system, version: String::new(), members, probe, sidecar: None };
        cluster.version = cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Waits until all members pass the readiness probe, and returns their version.
    pub(crate) async fn wait_ready(&mut self) -> anyhow::Result<String> {
        let mut version = String::new();
        let mut problem = String::new();
        let mut pending = self.members.iter_mut().peekable();
        let all_ready = async || {
            while let Some(Member { endpoint, process }) = pending.peek_mut() {
                match self.probe.version(endpoint).await {
                    Ok(member_version) => version = member_version,
                    Err(error) => {
                        if let Some(server) = process {
                            server.ensure_running()?;
                        }
                        let seconds = READY_TIMEOUT.as_secs();
                        problem = format!("{endpoint} is not ready after {seconds} s: {error:#}");
                        return Ok(None);
                    }
                }
                pending.next();
            }
            Ok(Some(()))
        };
        poll(POLL_INTERVAL, READY_TIMEOUT, all_ready).await?.ok_or_else(|| anyhow!(problem))?;
        Ok(version)
    }

    /// Waits until a coordinator or etcd cluster has a leader, and returns its index.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let find = async || {
            for (index, member) in self.members.iter().enumerate() {
                if let Ok(status) = member.status().await
                    && status.leader == Some(status.member)
                {
                    return Ok(Some(index));
                }
            }
            Ok(None)
        };
        poll(POLL_INTERVAL, READY_TIMEOUT, find).await?.with_context(|| {
            let name = self.system.name();
            let seconds = READY_TIMEOUT.as_secs();
            format!("the {name} cluster has no leader after {seconds} s")
        })
    }

    /// Returns the leader's Raft term.
    pub(crate) async fn term(&self) -> anyhow::Result<u64> {
        Ok(self.members[self.leader().await?].status().await?.term)
    }

    pub(crate) fn endpoint(&self, member: usize) -> Endpoint {
        self.members[member].endpoint.clone()
    }

    /// Returns all endpoints, the leader's first, so that a single connection reaches the leader in
    /// every system.
    pub(crate) fn endpoints(&self, leader: usize) -> Vec<Endpoint> {
        let count = self.members.len();
        (0..count).map(|offset| self.endpoint((leader + offset) % count)).collect()
    }

    /// Returns the CPU time of each member, the leader's first, or `None` for an external cluster.
    pub(crate) fn cpu_times(&self, leader: usize) -> Option<Vec<Duration>> {
        let time = |member: &Member| host::cpu_time(member.process.as_ref()?.pid());
        let mut times: Vec<Duration> = self.members.iter().map(time).collect::<Option<_>>()?;
        times.rotate_left(leader);
        Some(times)
    }

    /// Returns the context switches of all members, or `None` for an external cluster.
    pub(crate) fn context_switches(&self) -> Option<ContextSwitches> {
        self.members.iter().try_fold(ContextSwitches::default(), |total, member| {
            Some(total.plus(host::context_switches(member.process.as_ref()?.pid())?))
        })
    }

    /// Stops all processes and waits for them to exit.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        for process in self.into_processes() {
            process.stop().await?;
        }
        Ok(())
    }

    pub(super) fn into_processes(self) -> impl Iterator<Item = Server> {
        self.members.into_iter().filter_map(|member| member.process).chain(self.sidecar)
    }
}

impl Member {
    /// Starts a server that listens on `port` of the loopback interface.
    pub(super) fn start(spec: ServerSpec, port: u16) -> anyhow::Result<Self> {
        let endpoint = Endpoint::parse(&format!("http://127.0.0.1:{port}"))?;
        Ok(Self { endpoint, process: Some(spec.start()?) })
    }

    pub(crate) fn process_mut(&mut self) -> anyhow::Result<&mut Server> {
        self.process.as_mut().context(NOT_STARTED)
    }

    pub(crate) fn memory(&self) -> anyhow::Result<Memory> {
        let pid = self.process.as_ref().context(NOT_STARTED)?.pid();
        host::memory(pid).context("cannot read the server's memory usage from /proc")
    }

    async fn status(&self) -> anyhow::Result<etcd_api::Status> {
        let status = timeout(PROBE_TIMEOUT, etcd_api::status(&self.endpoint));
        status.await.context("the status request timed out")?
    }
}
