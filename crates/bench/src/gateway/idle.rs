//! Memory usage of idle keep-alive connections, each of which has carried one request.

use cli::output::note;
use serde::Serialize;

use super::args::GatewayArgs;
use super::proxies::{DEFAULT_POLICY, Proxies};
use crate::load::{EncodedRequest, RawConnection, get};
use crate::systems::{System, nginx};
use crate::table::{self, mib};

#[derive(Clone, Debug, Serialize)]
pub(super) struct Idle {
    pub(super) connections: usize,
    pub(super) proxies: Vec<ProxyMemory>,
}

/// The resident memory of a proxy before the connections are opened, and with them open.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ProxyMemory {
    pub(super) system: System,
    before_bytes: u64,
    pub(super) with_bytes: u64,
}

pub(super) async fn measure(
    args: &GatewayArgs,
    proxies: &Proxies<'_>,
) -> anyhow::Result<Option<Idle>> {
    let connections = args.common.short_or(1_000, 10_000);
    note!("opening {connections} idle connections");
    let request = EncodedRequest::new(&get(nginx::PATH));
    let mut results = Vec::new();
    for system in proxies.launcher.systems(0) {
        let cluster = proxies.start(system, DEFAULT_POLICY).await?;
        let proxy = &cluster.members[0];
        let before_bytes = proxy.memory()?.resident_bytes;
        let mut open = Vec::with_capacity(connections);
        for _ in 0..connections {
            let mut connection = RawConnection::open(&proxy.endpoint).await?;
            connection.send(&request).await?.success(&proxy.endpoint)?;
            open.push(connection);
        }
        results.push(ProxyMemory {
            system,
            before_bytes,
            with_bytes: proxy.memory()?.resident_bytes,
        });
        drop(open);
        cluster.stop().await?;
    }
    Ok(Some(Idle { connections, proxies: results }))
}

pub(super) fn print(result: &Idle) {
    let rows = result.proxies.iter().map(|proxy| {
        let growth_kib = proxy.with_bytes.saturating_sub(proxy.before_bytes) as f64 / 1024.0;
        [
            ("SYSTEM", proxy.system.name().to_owned()),
            ("CONNECTIONS", result.connections.to_string()),
            ("MIB BEFORE", format!("{:.1}", mib(proxy.before_bytes))),
            ("MIB AFTER", format!("{:.1}", mib(proxy.with_bytes))),
            ("KIB/CONNECTION", format!("{:.1}", growth_kib / result.connections as f64)),
        ]
    });
    table::print("Resident memory before and after opening idle connections", &[0], rows);
}
