//! Identifies the process that listens on a port, through `/proc`. Linux only.

use std::ffi::OsStr;
use std::path::Path;
use std::{fmt, fs};

use super::files::NodeFiles;
use super::record::NodeRecord;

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

/// The process that listens on a port.
pub(super) struct Holder {
    pid: u32,
    arguments: Vec<String>,
    /// The record of the process, if it is a node that `quartet up` has started.
    pub(super) node: Option<NodeRecord>,
}

impl Holder {
    /// Returns `None` if no process listens on `port`, or if this user may not inspect it.
    pub(super) fn find(transport: Transport, port: u16) -> Option<Self> {
        let tables = match transport {
            Transport::Tcp => ["/proc/net/tcp", "/proc/net/tcp6"],
            Transport::Udp => ["/proc/net/udp", "/proc/net/udp6"],
        };
        let inode = tables
            .iter()
            .filter_map(|table| fs::read_to_string(table).ok())
            .find_map(|table| listening_inode(&table, transport, port).map(str::to_owned))?;
        let socket = format!("socket:[{inode}]");
        // Parsing the name skips `/proc/self` and similar aliases of numbered entries.
        let pid = fs::read_dir("/proc")
            .ok()?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .find(|&pid| has_open_file(pid, &socket))?;
        let command_line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command_line = String::from_utf8_lossy(&command_line);
        Some(Self::new(pid, command_line.split_terminator('\0').map(str::to_owned).collect()))
    }

    pub(super) fn new(pid: u32, arguments: Vec<String>) -> Self {
        let node = local_node(&arguments);
        Self { pid, arguments, node }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pid = self.pid;
        match &self.node {
            Some(node) => {
                let directory = node.files.cluster_dir.display();
                write!(f, "{} of the local cluster in {directory} (pid {pid})", node.name())
            }
            None => write!(f, "pid {pid}: {}", self.arguments.join(" ")),
        }
    }
}

fn has_open_file(pid: u32, target: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let mut links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| link.as_os_str() == target)
}

/// Returns the record of the node whose configuration file the arguments name.
fn local_node(arguments: &[String]) -> Option<NodeRecord> {
    let config = arguments.iter().skip_while(|argument| *argument != "--config").nth(1)?;
    let config = Path::new(config);
    let cluster_dir = config.parent()?.parent()?;
    let files = NodeFiles::new(cluster_dir, config.file_stem().and_then(OsStr::to_str)?);
    if config.is_relative() || files.config() != config {
        return None;
    }
    // With an unreadable record, the process is described by its command line instead.
    NodeRecord::load(files).unwrap_or_default()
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

    #[test]
    fn listening_inode_is_parsed_from_proc_net_tcp() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4242 1\n";
        assert_eq!(listening_inode(table, Transport::Tcp, 8080), Some("4242"));
        assert_eq!(listening_inode(table, Transport::Tcp, 8081), None);
    }
}
