//! The Consul listeners of `quartet up`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use serde_json::Value;
use testkit::eventually_blocking;

use super::{Cluster, WAIT_TIMEOUT};

/// A DNS query with the ID `id` for the A records of `consul.service.consul`.
const QUERY: &[u8] = b"id\0\0\0\x01\0\0\0\0\0\0\x06consul\x07service\x06consul\0\0\x01\0\x01";

impl Cluster {
    /// Starts the coordinator. Returns the banner and the warnings.
    fn up_coordinator(&self, flags: &[&str]) -> (String, String) {
        let up =
            ["up", "--only", "coordinator", "--detach", "--data", self.data().to_str().unwrap()];
        let output = self.run(&[&up, flags].concat());
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    fn down(&self) {
        self.ok(&["down", "--data", self.data().to_str().unwrap()]);
    }

    fn address(&self, standard: u16) -> String {
        format!("127.0.0.1:{}", self.port(standard))
    }
}

fn assert_serves_http(address: &str) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let request =
        "GET /v1/catalog/datacenters HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("dc1"), "{response}");
}

fn assert_serves_dns(address: &str) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut response = [0; 512];
    eventually_blocking(WAIT_TIMEOUT, "the DNS listener responds", || {
        socket.send_to(QUERY, address).unwrap();
        socket.recv(&mut response).is_ok()
    });
    assert_eq!((&response[..2], response[2] & 0x80), (&b"id"[..], 0x80));
    TcpStream::connect(address).unwrap();
}

#[test]
fn listeners_are_served_and_survive_second_up() {
    let cluster = Cluster::new();
    let http = cluster.address(8500);
    let dns = cluster.address(8600);
    let (banner, warnings) = cluster.up_coordinator(&[]);
    assert!(banner.contains(&format!("http://{http}")) && banner.contains(&dns), "{banner}");
    assert!(!warnings.contains("Consul"), "{warnings}");
    assert_serves_http(&http);
    assert_serves_dns(&dns);

    // The running coordinator holds the ports, which is not a conflict.
    let (json, warnings) = cluster.up_coordinator(&["--output", "json"]);
    assert!(!warnings.contains("Consul"), "{warnings}");
    let process = &serde_json::from_str::<Value>(&json).unwrap()["processes"][0];
    assert_eq!(process["consul_url"], format!("http://{http}"));
    assert_eq!(process["consul_dns"], dns);
}

#[test]
fn taken_http_port_leaves_out_only_that_listener() {
    let cluster = Cluster::new();
    let _taken = TcpListener::bind(cluster.address(8500)).unwrap();
    let (banner, warnings) = cluster.up_coordinator(&[]);
    let port = cluster.port(8500);
    let expected = format!("HTTP listener of coordinator-1 is off: TCP port {port} is in use");
    assert!(warnings.contains(&expected), "{warnings}");
    assert!(banner.contains("HTTP: off"), "{banner}");
    assert_serves_dns(&cluster.address(8600));
}

#[test]
fn existing_data_starts_without_dns_listener_if_udp_port_is_taken() {
    let cluster = Cluster::new();
    cluster.up_coordinator(&[]);
    cluster.ok(&["kv", "put", "color", "blue"]);
    cluster.down();

    let _taken = UdpSocket::bind(cluster.address(8600)).unwrap();
    let (banner, warnings) = cluster.up_coordinator(&[]);
    let port = cluster.port(8600);
    let expected = format!("DNS listener of coordinator-1 is off: UDP port {port} is in use");
    assert!(warnings.contains(&expected), "{warnings}");
    assert!(!banner.contains(&cluster.address(8600)), "{banner}");
    assert_eq!(cluster.ok(&["kv", "get", "color"]), "blue\n");
    assert_serves_http(&cluster.address(8500));
}
