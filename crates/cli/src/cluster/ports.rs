//! Detects port conflicts and identifies the process that holds a port.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::{fmt, fs};

use anyhow::bail;

use super::record::NodeRecord;
use super::{Cluster, Node, process};

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transport {
    Tcp,
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// Fails if a port of `nodes` is in use. The error names the process that holds it.
pub fn check_free(cluster: &Cluster, nodes: &[Node]) -> anyhow::Result<()> {
    let mut taken = Vec::new();
    for &node in nodes {
        for port in [cluster.port(node), cluster.peer_port(node)] {
            if let Some(state) = conflict(Transport::Tcp, port) {
                taken.push(format!("port {port}, needed for {}, {state}", node.name()));
            }
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    bail!(
        "{}\nhint: stop that process (`quartet down --data DIR` stops another local cluster), or shift all ports with --port-offset N",
        taken.join("\n")
    )
}

/// Fails if another process listens on an address of a stopped node. That process could otherwise
/// respond to the node's readiness probe.
pub(super) fn check_addresses_free(nodes: &[NodeRecord]) -> anyhow::Result<()> {
    for node in nodes.iter().filter(|node| process::running(&node.files).is_none()) {
        for (setting, address) in &node.addresses {
            // The node itself reports all other faults. It may also have other interfaces than this
            // process, if a wrapper moves it into a network namespace.
            let Ok(address) = address.parse::<SocketAddr>() else { continue };
            if TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
                bail!(
                    "{address}, needed for `{setting}` of {}, {}\nhint: stop that process, or set \
                     another address in the node's `settings`",
                    node.name(),
                    in_use(Transport::Tcp, address.port())
                );
            }
        }
    }
    Ok(())
}

/// Returns `is in use`, followed by the process if it is known, or `None` if the port is free.
pub(crate) fn conflict(transport: Transport, port: u16) -> Option<String> {
    let address = (Ipv4Addr::LOCALHOST, port);
    match transport {
        Transport::Tcp => TcpListener::bind(address).err()?,
        Transport::Udp => UdpSocket::bind(address).err()?,
    };
    Some(in_use(transport, port))
}

fn in_use(transport: Transport, port: u16) -> String {
    match holder(transport, port) {
        Some(process) => format!("is in use by {process}"),
        None => "is in use".to_owned(),
    }
}

/// Describes the process that listens on `port`, if this user may inspect it. Linux only.
fn holder(transport: Transport, port: u16) -> Option<String> {
    let tables = match transport {
        Transport::Tcp => ["/proc/net/tcp", "/proc/net/tcp6"],
        Transport::Udp => ["/proc/net/udp", "/proc/net/udp6"],
    };
    let inode = tables
        .iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .find_map(|table| listening_inode(&table, transport, port).map(str::to_owned))?;
    let socket = format!("socket:[{inode}]");
    // Skips `/proc/self` and similar aliases of numbered entries.
    let numbered = |name: &OsStr| name.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    let mut processes = fs::read_dir("/proc").ok()?.flatten();
    let process = processes.find(|process| {
        numbered(&process.file_name())
            && fs::read_dir(process.path().join("fd")).is_ok_and(|files| {
                files.flatten().any(|file| {
                    fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket.as_str())
                })
            })
    })?;
    let command = fs::read(process.path().join("cmdline")).ok()?;
    let command = String::from_utf8_lossy(&command).replace('\0', " ");
    Some(format!("pid {}: {}", process.file_name().to_string_lossy(), command.trim_end()))
}

/// Returns the inode of the socket that listens on `port`. `table` has the format of
/// `/proc/net/tcp`: ports are hexadecimal, state `0A` is LISTEN, and `07` is an unconnected UDP
/// socket.
fn listening_inode(table: &str, transport: Transport, port: u16) -> Option<&str> {
    let listening = match transport {
        Transport::Tcp => "0A",
        Transport::Udp => "07",
    };
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace();
        let local = fields.nth(1)?;
        // The remote address is between the two.
        let state = fields.nth(1)?;
        let (_, hex) = local.rsplit_once(':')?;
        let listens = state == listening && u16::from_str_radix(hex, 16) == Ok(port);
        if listens { fields.nth(5) } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Service;
    use std::path::Path;

    #[test]
    fn port_conflict_error_names_holder() {
        let node = Node { service: Service::Gateway, number: 1 };
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let port_offset = port.checked_sub(8080).expect("ephemeral ports are above the default");
        let cluster = Cluster { port_offset, ..Cluster::new(Path::new("data"), 0).unwrap() };
        let error = check_free(&cluster, &[node]).unwrap_err().to_string();
        assert!(error.contains(&format!("port {port}, needed for gateway-1")), "{error}");
        if cfg!(target_os = "linux") {
            assert!(error.contains(&format!("pid {}", std::process::id())), "{error}");
        }
    }

    #[test]
    fn listening_inode_is_parsed_from_proc_net_tcp() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4242 1\n";
        assert_eq!(listening_inode(table, Transport::Tcp, 8080), Some("4242"));
        assert_eq!(listening_inode(table, Transport::Tcp, 8081), None);
    }
}
