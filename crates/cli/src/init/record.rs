//! The record of a cluster, `ca/cluster.toml`, from which every missing file can be written.

use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize};

use super::host::Host;
use super::secrets::Secrets;
use crate::atomic_file::{self, PRIVATE};
use crate::cluster::{Cluster, Service};

pub(super) const FILE: &str = "ca/cluster.toml";
pub(super) const VERSION: u32 = 1;

/// The last completed step of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    /// No rotation is in progress.
    Idle,
    /// The hosts accept both credentials, and present the old ones.
    Accepting,
    /// The hosts accept both credentials, and present the new ones.
    Presenting,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    /// The value of `cluster.token`.
    pub(super) id: String,
    /// A host's position determines its node names.
    pub(super) hosts: Vec<Host>,
    /// The number of hosts that bootstrap the cluster. The later ones join it.
    pub(super) initial_hosts: usize,
    pub(super) services: Vec<Service>,
    pub(super) names: Vec<String>,
    pub(super) days: u16,
    pub(super) port_offset: u16,
    pub(super) otlp: Option<String>,
    pub(super) archive: Option<String>,
    pub(super) ca_stage: Stage,
    pub(super) token_stage: Stage,
    pub(super) secrets: Secrets,
    pub(super) next_secrets: Option<Secrets>,
}

impl Record {
    pub(super) fn load(out: &Path) -> anyhow::Result<Self> {
        let path = out.join(FILE);
        Self::parse(&atomic_file::read(&path)?)
            .with_context(|| format!("{} is invalid", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        // The complete error would quote a line, which may have a secret.
        let record =
            toml::from_str::<Self>(text).map_err(|error| anyhow!("{}", error.message()))?;
        ensure!(record.version == VERSION, "its version needs a newer release of quartet");
        ensure!(
            (1..=record.hosts.len()).contains(&record.initial_hosts),
            "`hosts` lacks an initial host"
        );
        ensure!(record.port_offset <= Cluster::MAX_PORT_OFFSET, "`port_offset` is too large");
        Ok(record)
    }

    pub(super) fn save(&self, out: &Path) -> anyhow::Result<()> {
        let header = "# Written by `quartet init`. It contains secrets. Do not edit it.\n";
        atomic_file::write(&out.join(FILE), &format!("{header}{}", toml::to_string(self)?), PRIVATE)
    }

    pub(super) fn has(&self, service: Service) -> bool {
        self.services.contains(&service)
    }

    pub(super) fn has_automatic_failover(&self) -> bool {
        self.has(Service::Coordinator) && self.initial_hosts >= 3
    }

    /// Returns the secrets that the hosts and the administrator send.
    pub(super) fn presented_secrets(&self) -> &Secrets {
        match &self.next_secrets {
            Some(next) if self.token_stage == Stage::Presenting => next,
            _ => &self.secrets,
        }
    }

    pub(super) const fn port(&self, service: Service) -> u16 {
        service.ports()[0] + self.port_offset
    }

    pub(super) fn url(&self, service: Service, index: usize) -> String {
        format!("https://{}", self.hosts[index].with_port(self.port(service)))
    }

    pub(super) fn peer_url(&self, service: Service, index: usize) -> String {
        format!("https://{}", self.hosts[index].with_port(self.port(service) + 1))
    }

    pub(super) fn urls(&self, service: Service) -> Vec<String> {
        (0..self.hosts.len()).map(|index| self.url(service, index)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_opens_and_unknown_version_is_rejected() {
        let text = include_str!("../../tests/fixtures/init-record-1.toml");
        let record = Record::parse(text).unwrap();
        assert_eq!(record.urls(Service::Broker), ["https://a:7070", "https://[fd00::1]:7070"]);
        assert_eq!(record.presented_secrets().sealing_key, "new");
        assert!(Record::parse(&text.replace("version = 1", "version = 2")).is_err());
    }
}
