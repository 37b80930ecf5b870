//! The next steps that `quartet init` prints.

use std::path::Path;

use super::record::{Record, Stage};
use super::templates;
use crate::cluster::Service;
use crate::cluster::process::quoted;

pub(super) fn new_cluster(out: &Path, record: &Record) -> Vec<String> {
    let mut lines = vec![
        format!(
            "Copy {} to /etc/quartet on each host, and start its services.",
            out.join("HOST").display()
        ),
        format!("Keep {} private and off the hosts. Later runs need it.", out.join("ca").display()),
        format!("Then check the cluster: . {} && quartet doctor", quoted(out.join("admin/env"))),
    ];
    if record.hosts.len().is_multiple_of(2) && record.services != [Service::Gateway] {
        lines.push(
            "An even number of hosts tolerates no more failures than one host fewer.".to_owned(),
        );
    }
    if record.has(Service::Replica) && record.hosts.len() > 1 && !record.has_automatic_failover() {
        lines.push(
            "The replica service has manual failover. Automatic failover needs three hosts and \
             the coordinator."
                .to_owned(),
        );
    }
    lines
}

/// Explains how the host at `index` joins. Only the commands are indented.
pub(super) fn join(out: &Path, record: &Record, index: usize) -> Vec<String> {
    let host = &record.hosts[index];
    let mut lines = vec![
        format!("To add {host} to the running cluster:"),
        format!("  . {}", quoted(out.join("admin/env"))),
    ];
    for (service, command) in [
        (Service::Coordinator, "coordinator add"),
        (Service::Broker, "broker add"),
        (Service::Replica, "replica member add"),
    ] {
        if record.has(service) {
            let url = quoted(record.peer_url(service, index));
            let node = templates::node_name(service, index);
            lines.push(format!("  quartet {command} {url} --name {node}"));
        }
    }
    let directory = out.join(host.to_string());
    lines.push(format!(
        "Copy {} to /etc/quartet on {host}, and start its services.",
        directory.display()
    ));
    lines
}

pub(crate) fn copy_secrets(out: &Path) -> String {
    let secrets = out.join("HOST/secrets");
    format!(
        "Copy {} to each host. Under systemd, then run `systemctl reload 'quartet-*'` there.",
        secrets.display()
    )
}

pub(super) fn unfinished_rotations(out: &Path, record: &Record) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, stage) in [("ca", record.ca_stage), ("tokens", record.token_stage)] {
        if stage != Stage::Idle {
            lines.push(format!(
                "Once every host has had its files for 10 seconds, continue the rotation: quartet \
                 init --out {} --rotate {name}",
                quoted(out)
            ));
        }
    }
    lines
}
