//! One network namespace per member, connected by a bridge in another namespace.
//!
//! A link is cut in one direction by a neighbour entry with an unused MAC address. The sender's
//! packets are silently dropped, as with a dead cable, and only `ip` is required. A bandwidth limit
//! also needs `tc`.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::Link;
use crate::member::Location;

/// Namespace names consist of this prefix, the creator's PID, a counter and a role.
const PREFIX: &str = "quartet-faults-";
/// From the range reserved for benchmarks (RFC 2544).
const NET: [u8; 2] = [198, 18];
/// The host part of the address of the host, where the clients run.
const HOST: u8 = 254;
const PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The longest wait of a packet on a throttled link.
const QUEUE_MS: u32 = 400;
/// A MAC address that no interface has.
const UNUSED_MAC: &str = "02:51:00:00:00:ff";

/// The namespaces of one run. They are removed on drop, or by the next run if this one is killed.
pub(crate) struct Namespaces {
    prefix: String,
    /// The host's end of its veth pair to the bridge.
    host: String,
    subnet: u8,
    members: usize,
}

impl Namespaces {
    /// Creates the namespaces, or returns the reason why that is not possible.
    pub(crate) fn new(members: usize) -> Result<Self, String> {
        static CREATED: AtomicU32 = AtomicU32::new(1);
        let sequence = CREATED.fetch_add(1, Ordering::Relaxed);
        // The lock is held until the subnet is in use, so that no other thread or process selects it.
        let program = fs::File::open("/proc/self/exe").map_err(|error| error.to_string())?;
        program.lock().map_err(|error| error.to_string())?;
        remove_leftovers();
        let pid = std::process::id();
        let subnet = free_subnet(pid * 7 + sequence)?;
        let host = format!("qf{pid}-{sequence}");
        let this = Self { prefix: format!("{PREFIX}{pid}-{sequence}-"), host, subnet, members };
        for name in ["switch".to_owned()].into_iter().chain((0..members).map(|n| n.to_string())) {
            run(Command::new("ip").args(["netns", "add", &format!("{}{name}", this.prefix)]))?;
        }
        let switch = this.namespace("switch");
        let host = &this.host;
        let mut lines = vec![format!("link add {host} type veth peer name host netns {switch}")];
        lines.push(format!("address add {}/24 dev {host}", this.address(HOST)));
        lines.push(format!("link set {host} up"));
        for number in 0..members {
            let member = this.namespace(number);
            lines.push(format!(
                "link add eth0 address {} netns {member} type veth peer name p{number} netns {switch}",
                mac(number)
            ));
        }
        batch(None, &lines)?;
        let mut lines = vec!["link add bridge type bridge".to_owned(), "link set bridge up".into()];
        for port in ["host".to_owned()].into_iter().chain((0..members).map(|n| format!("p{n}"))) {
            lines.push(format!("link set {port} master bridge up"));
        }
        batch(Some(&switch), &lines)?;
        for number in 0..members {
            let own = this.address(host_part(number));
            let lines = ["link set lo up".to_owned(), format!("address add {own}/24 dev eth0")];
            batch(Some(&this.namespace(number)), &lines)?;
            batch(Some(&this.namespace(number)), &["link set eth0 up".to_owned()])?;
        }
        this.heal();
        Ok(this)
    }

    pub(crate) fn locations(&self) -> Vec<Location> {
        let location = |number| {
            let address = self.address(host_part(number));
            Location {
                address,
                port: PORT,
                forwarding_port: PORT,
                peer_port: PEER_PORT,
                namespace: Some(self.namespace(number)),
                peer_url: format!("http://{address}:{PEER_PORT}"),
            }
        };
        (0..self.members).map(location).collect()
    }

    pub(crate) fn cut(&self, Link { from, to }: Link) {
        self.set_neighbours(from, [(to, UNUSED_MAC.to_owned())]);
    }

    pub(crate) fn heal(&self) {
        for from in 0..self.members {
            self.set_neighbours(
                from,
                (0..self.members).filter(|to| *to != from).map(|to| (to, mac(to))),
            );
        }
    }

    /// Packets that match no filter, such as those of the clients, bypass the limit.
    pub(crate) fn throttle(&self, member: usize, peers: &[usize], kbit_per_second: u32) {
        for end in self.link_ends(member) {
            end.tc("qdisc add", "root handle 1: htb");
            end.tc("class add", &format!("parent 1: classid 1:1 htb rate {kbit_per_second}kbit"));
            let queue_bytes = kbit_per_second / 8 * QUEUE_MS;
            end.tc("qdisc add", &format!("parent 1:1 bfifo limit {queue_bytes}"));
            for peer in peers {
                let selector = format!("{} {}", end.peer_field, self.address(host_part(*peer)));
                let filter = format!("parent 1: protocol ip u32 match ip {selector} flowid 1:1");
                end.tc("filter add", &filter);
            }
        }
    }

    pub(crate) fn unthrottle(&self, member: usize) {
        for end in self.link_ends(member) {
            end.tc("qdisc delete", "root");
        }
    }

    fn link_ends(&self, member: usize) -> [LinkEnd; 2] {
        let port = format!("p{member}");
        [
            LinkEnd { namespace: self.namespace(member), device: "eth0".into(), peer_field: "dst" },
            LinkEnd { namespace: self.namespace("switch"), device: port, peer_field: "src" },
        ]
    }

    fn set_neighbours(&self, from: usize, macs: impl IntoIterator<Item = (usize, String)>) {
        let line = |(to, mac)| {
            let address = self.address(host_part(to));
            format!("neighbour replace {address} lladdr {mac} dev eth0 nud permanent")
        };
        let lines: Vec<String> = macs.into_iter().map(line).collect();
        batch(Some(&self.namespace(from)), &lines).expect("the namespace exists");
    }

    fn namespace(&self, name: impl std::fmt::Display) -> String {
        format!("{}{name}", self.prefix)
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(NET[0], NET[1], self.subnet, host)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        remove(|name| name.starts_with(&self.prefix));
        // The interface disappears with the bridge, but not immediately.
        let _ = run(Command::new("ip").args(["link", "delete", &self.host]));
    }
}

/// One end of the veth pair between a member and the bridge.
struct LinkEnd {
    namespace: String,
    device: String,
    /// The IP header field that has the peer's address in the packets that this end sends.
    peer_field: &'static str,
}

impl LinkEnd {
    fn tc(&self, action: &str, arguments: &str) {
        let line = format!("-netns {} {action} dev {} {arguments}", self.namespace, self.device);
        run(Command::new("tc").args(line.split(' '))).expect("the kernel has HTB and u32 filters");
    }
}

fn host_part(member: usize) -> u8 {
    member as u8 + 1
}

fn mac(member: usize) -> String {
    format!("02:51:00:00:00:{:02x}", host_part(member))
}

/// Returns the first subnet from `preferred` on that no interface uses.
fn free_subnet(preferred: u32) -> Result<u8, String> {
    let in_use = run(Command::new("ip").args(["-4", "-o", "address"]))?;
    let is_free = |subnet: &u8| !in_use.contains(&format!("{}.{}.{subnet}.", NET[0], NET[1]));
    let found = (0..=255).map(|step: u32| (preferred + step) as u8).find(is_free);
    found.ok_or_else(|| "every test network is taken".to_owned())
}

/// Removes the namespaces of killed runs.
fn remove_leftovers() {
    let is_alive = |pid: &str| {
        // A zombie process has no `exe` link.
        let program = fs::read_link(Path::new("/proc").join(pid).join("exe"));
        let is_ours = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("faults");
        program.is_ok_and(|program| program.file_name().is_some_and(is_ours))
    };
    remove(|name| {
        let rest = name.strip_prefix(PREFIX);
        rest.and_then(|rest| rest.split('-').next()).is_some_and(|pid| !is_alive(pid))
    });
}

/// Kills the processes in the matching namespaces, and removes the namespaces.
fn remove(which: impl Fn(&str) -> bool) {
    let Ok(list) = run(Command::new("ip").args(["netns", "list"])) else { return };
    let names = list.lines().filter_map(|line| line.split_whitespace().next());
    for name in names.filter(|name| which(name)) {
        let pids = run(Command::new("ip").args(["netns", "pids", name])).unwrap_or_default();
        for pid in pids.split_whitespace() {
            let _ = run(Command::new("kill").args(["-KILL", pid]));
        }
        if let Err(error) = run(Command::new("ip").args(["netns", "delete", name])) {
            println!("{name} is still there: {error}");
        }
    }
}

/// Runs a command. Returns its stdout, or an error with its stderr.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{:?}: {error}", command.get_program()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("`{command:?}` failed: {:?}", stderr.trim()))
}

/// Runs several `ip` commands in one process, in a namespace or on the host.
fn batch(namespace: Option<&str>, lines: &[String]) -> Result<(), String> {
    let mut ip = Command::new("ip");
    if let Some(namespace) = namespace {
        ip.args(["-netns", namespace]);
    }
    ip.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = ip.spawn().map_err(|error| error.to_string())?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    stdin.write_all(lines.join("\n").as_bytes()).map_err(|error| error.to_string())?;
    drop(stdin);
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!(
        "ip failed with {:?} for {lines:?}",
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}
