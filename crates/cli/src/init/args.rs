//! The flags of `quartet init`, and their validation against the record of an earlier run.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::ValueEnum as _;

use super::directory::has_files;
use super::host::{self, Host};
use super::record::{self, Record, Stage};
use super::rotation::Rotation;
use super::secrets::Secrets;
use crate::cluster::Service;

/// Apple's systems reject a certificate that is valid for more than 825 days.
const DEFAULT_DAYS: u16 = 730;

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Names or IP addresses of the hosts (comma-separated). A later run adds those that are new.
    #[arg(long, num_args = 1.., value_name = "HOST")]
    hosts: Vec<String>,
    /// Directory to write.
    #[arg(long, value_name = "DIR")]
    pub(super) out: PathBuf,
    /// Set up only these services (comma-separated): coordinator, broker, replica or gateway.
    #[arg(long, value_delimiter = ',', value_name = "SERVICE", value_parser = service)]
    only: Vec<Service>,
    /// Further names, wildcards or addresses for every certificate (comma-separated), such as those
    /// of a load balancer.
    #[arg(long, alias = "san", value_name = "NAME")]
    names: Vec<String>,
    /// URL of the OTLP collector that receives the traces. Port 4317 selects gRPC.
    #[arg(long, alias = "otlp-endpoint", value_name = "URL", value_parser = collector)]
    otlp: Option<String>,
    /// Target of the archivers: s3://BUCKET/PREFIX or an absolute path. Default: a directory on
    /// each host.
    #[arg(long, value_name = "TARGET", value_parser = archive)]
    archive: Option<String>,
    /// Days for which the certificates of the hosts are valid. Default: 730, or the earlier value.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: Option<u16>,
    /// Replace the certificates of all hosts.
    #[arg(long)]
    pub(super) renew: bool,
    /// Execute the next of the three steps of a rotation.
    #[arg(long, value_enum, ignore_case = true, value_name = "WHAT", conflicts_with = "renew")]
    pub(super) rotate: Option<Rotation>,
}

impl InitArgs {
    /// Returns the record of a new cluster. Writes nothing.
    pub(super) fn new_record(&self, port_offset: u16) -> anyhow::Result<Record> {
        let hosts = host::parse_hosts(&self.hosts)?;
        let file = self.out.join(record::FILE);
        let file = file.display();
        ensure!(
            !self.renew && self.rotate.is_none(),
            "{file} does not exist; pass the directory of an earlier run with --out"
        );
        ensure!(!hosts.is_empty(), "a new cluster needs hosts, such as --hosts a,b,c");
        check_reachability(&hosts)?;
        for name in hosts.iter().map(Host::to_string).chain(["admin".to_owned()]) {
            let path = self.out.join(name);
            ensure!(
                !has_files(&path) && !path.is_file(),
                "{} exists, but {file} does not; restore that file, or choose another --out",
                path.display()
            );
        }
        Ok(Record {
            version: record::VERSION,
            id: format!("quartet-{:016x}", rand::random::<u64>()),
            initial_hosts: hosts.len(),
            hosts,
            services: self.services(),
            names: host::parse_names(&self.names)?,
            days: self.days.unwrap_or(DEFAULT_DAYS),
            port_offset,
            otlp: self.otlp.clone(),
            archive: self.archive.clone(),
            ca_stage: Stage::Idle,
            token_stage: Stage::Idle,
            secrets: Secrets::generate(&self.services()),
            next_secrets: None,
        })
    }

    /// Applies the flags of a later run. Returns true if the record has changed.
    pub(super) fn update(&self, record: &mut Record, port_offset: u16) -> anyhow::Result<bool> {
        for (flag, is_unchanged) in [
            ("--only", self.only.is_empty() || self.services() == record.services),
            ("--otlp", self.otlp.is_none() || self.otlp == record.otlp),
            ("--archive", self.archive.is_none() || self.archive == record.archive),
            ("--port-offset", port_offset == 0 || port_offset == record.port_offset),
        ] {
            ensure!(
                is_unchanged,
                "{flag} differs from the first run, whose files are not overwritten; edit them, \
                 or choose another --out"
            );
        }
        let mut names = host::parse_names(&self.names)?;
        names.retain(|name| !record.names.contains(name));
        let days = self.days.unwrap_or(record.days);
        let changes_certificates = !names.is_empty() || days != record.days;
        ensure!(
            self.renew || !changes_certificates,
            "a change of --names or --days needs new certificates; add --renew"
        );
        let mut hosts = host::parse_hosts(&self.hosts)?;
        hosts.retain(|host| !record.hosts.contains(host));
        let has_changed = changes_certificates || !hosts.is_empty();
        record.days = days;
        record.names.extend(names);
        record.hosts.extend(hosts);
        check_reachability(&record.hosts)?;
        Ok(has_changed)
    }

    fn services(&self) -> Vec<Service> {
        let is_selected = |service: &Service| self.only.is_empty() || self.only.contains(service);
        Service::ALL.into_iter().filter(is_selected).collect()
    }
}

fn check_reachability(hosts: &[Host]) -> anyhow::Result<()> {
    for local in hosts.iter().filter(|host| host.is_loopback()) {
        for other in hosts.iter().filter(|host| *host != local) {
            if !other.is_loopback() {
                bail!("{other} cannot reach the loopback host {local}; use its network address");
            }
            if other.listen_address() == local.listen_address() {
                bail!("{local} and {other} are the same host");
            }
        }
    }
    Ok(())
}

fn service(text: &str) -> Result<Service, &'static str> {
    Service::from_str(text.trim(), true)
        .map_err(|_| "expected coordinator, broker, replica or gateway")
}

fn collector(text: &str) -> Result<String, String> {
    if text.contains('@') {
        return Err("pass credentials to the services in OTEL_EXPORTER_OTLP_HEADERS".to_owned());
    }
    crate::url::endpoint(text.trim())
}

fn archive(text: &str) -> Result<String, &'static str> {
    let target = text.trim().trim_end_matches('/').replacen("S3://", "s3://", 1);
    let has_bucket = target.strip_prefix("s3://").is_some_and(|rest| !rest.starts_with('/'));
    if !has_bucket && !target.starts_with('/') {
        return Err("expected s3://BUCKET/PREFIX or an absolute path");
    }
    if !target.chars().all(|letter| letter.is_alphanumeric() || "/:._-+=".contains(letter)) {
        return Err("only letters, digits and the characters /:._-+= are allowed");
    }
    Ok(target)
}
