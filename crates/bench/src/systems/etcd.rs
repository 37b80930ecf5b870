//! Launches etcd with its default settings, on the coordinators' ports.

use cli::cluster::Service::Coordinator;

use super::cluster::Member;
use super::server::ClusterDir;
use super::system::System;

/// Enough for a million keys. At its default quota of 2 GiB, etcd would reject writes.
const QUOTA_BYTES: u64 = 8 << 30;

pub(super) fn start(dir: &ClusterDir<'_>, nodes: u16) -> anyhow::Result<Vec<Member>> {
    let peer_url = |number| format!("http://127.0.0.1:{}", dir.peer_port(Coordinator, number));
    let peers: Vec<_> =
        (1..=nodes).map(|number| format!("etcd-{number}={}", peer_url(number))).collect();
    let member = |number| {
        let name = format!("etcd-{number}");
        let port = dir.port(Coordinator, number);
        let flags = [
            format!("--name={name}"),
            format!("--data-dir={}", dir.path(&name)),
            format!("--listen-client-urls=http://127.0.0.1:{port}"),
            format!("--advertise-client-urls=http://127.0.0.1:{port}"),
            format!("--listen-peer-urls={}", peer_url(number)),
            format!("--initial-advertise-peer-urls={}", peer_url(number)),
            format!("--initial-cluster={}", peers.join(",")),
            "--initial-cluster-state=new".to_owned(),
            "--logger=zap".to_owned(),
            "--log-level=warn".to_owned(),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
        ];
        Member::start(dir.spec(&name, dir.program(System::Etcd)?, &flags), port)
    };
    (1..=nodes).map(member).collect()
}
