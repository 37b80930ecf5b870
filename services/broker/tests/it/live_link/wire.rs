//! The test takes the place of a stopped broker, and speaks the link's protocol itself.

use runtime::net::{TcpListener, TcpStream};
use serde_json::Value;
use testkit::TIMEOUT;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;

use super::{Client, assert_round_trip, start, until_all_linked, until_total};
use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;

const PATH: &str = "/peer/v1/broker/live";
const HELLO: &[u8] = b"\x05\0\0\0\x01\x07\x02b3";
const INTEREST_IN_FAKE: &[u8] = b"\x09\0\0\0\x03\x04fake\0\x01\0";
const INTEREST_COMPLETE: &[u8] = b"\x01\0\0\0\x04";
const STATUS_KIND: u8 = 2;

/// The headers of an upgrade request.
#[derive(Clone, Copy)]
struct Upgrade {
    protocol: &'static str,
    cluster: u64,
    from: u64,
    to: u64,
}

async fn node_id(cluster: &Cluster, node: usize) -> u64 {
    let url = format!("http://{}/peer/v1/identity", cluster.nodes[node].peer_listen);
    let response = reqwest::Client::new().get(url).send_once().await.unwrap();
    let identity: Value = response.json().await.unwrap();
    u64::from_str_radix(identity["node"].as_str().unwrap(), 16).unwrap()
}

/// Stops the third broker, and returns the request with which it would dial the first.
async fn replace_third_broker(cluster: &mut Cluster) -> Upgrade {
    let upgrade = Upgrade {
        protocol: "quartet-live/1",
        cluster: cluster.nodes[0].config().cluster.members.id(),
        from: node_id(cluster, 2).await,
        to: node_id(cluster, 0).await,
    };
    cluster.nodes[2].kill().await;
    until_all_linked(cluster).await;
    upgrade
}

/// Reads the head of an HTTP request or response, and returns its first line.
async fn read_head(socket: &mut BufReader<TcpStream>) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.is_ok_and(|len| len > 0)
    {
    }
    head.lines().next().unwrap_or_default().to_owned()
}

/// Returns the status of the response, and the connection.
async fn dial(brokers: &Cluster, upgrade: Upgrade) -> (u16, BufReader<TcpStream>) {
    let Upgrade { protocol, cluster, from, to } = upgrade;
    let mut socket =
        BufReader::new(TcpStream::connect(brokers.nodes[0].peer_listen).await.unwrap());
    let request = format!(
        "GET {PATH} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\
         x-quartet-cluster: {cluster:x}\r\nx-quartet-from: {from:x}\r\nx-quartet-to: {to:x}\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    let status = read_head(&mut socket).await.split(' ').nth(1).unwrap().parse().unwrap();
    (status, socket)
}

/// Opens a link that has interest in the subject `fake`.
async fn open_link(cluster: &Cluster, upgrade: Upgrade) -> BufReader<TcpStream> {
    let (status, mut socket) = dial(cluster, upgrade).await;
    assert_eq!(status, 101);
    let unknown_kind = b"\x02\0\0\0\xf0x";
    let frames = [HELLO, unknown_kind, INTEREST_IN_FAKE, INTEREST_COMPLETE].concat();
    socket.write_all(&frames).await.unwrap();
    until_total(cluster, 0, "connected", 2).await;
    socket
}

/// Returns the kind and body of the next frame, or `None` once the broker has closed the connection.
/// It answers each frame with a heartbeat, so that no idle timeout can be the cause of that.
async fn next_frame(socket: &mut BufReader<TcpStream>) -> Option<Vec<u8>> {
    let mut frame = vec![0; socket.read_u32_le().await.ok()? as usize];
    socket.read_exact(&mut frame).await.ok()?;
    let _ = socket.write_all(b"\x01\0\0\0\x09").await;
    Some(frame)
}

async fn until_closed(socket: &mut BufReader<TcpStream>) {
    let reading = async { while next_frame(socket).await.is_some() {} };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap();
}

#[test]
fn invalid_requests_and_malformed_frames_close_only_their_link() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 3).await;
        let upgrade = replace_third_broker(&mut cluster).await;
        let mut responder = Client::subscriber(&cluster, 1, "real").await;
        let mut requester = Client::connect(&cluster, 0).await;
        for (invalid, status) in [
            (Upgrade { protocol: "quartet-live/2", ..upgrade }, 400),
            (Upgrade { cluster: upgrade.cluster ^ 1, ..upgrade }, 409),
            (Upgrade { to: upgrade.from, ..upgrade }, 409),
            (Upgrade { from: upgrade.from ^ 1, ..upgrade }, 409),
            (Upgrade { from: upgrade.to, ..upgrade }, 409),
        ] {
            assert_eq!(dial(&cluster, invalid).await.0, status);
        }
        let (_, mut socket) = dial(&cluster, upgrade).await;
        socket.write_all(INTEREST_COMPLETE).await.unwrap();
        until_closed(&mut socket).await;

        let too_long = b"\xff\xff\xff\xff";
        let truncated_message = b"\x03\0\0\0\x06\x01\0";
        let invalid_pattern = b"\x09\0\0\0\x03\x04a..b\0\x01\0";
        let reply_without_call = b"\x02\0\0\0\x08\0";
        for malformed in
            [too_long, &truncated_message[..], invalid_pattern, reply_without_call, HELLO]
        {
            let mut socket = open_link(&cluster, upgrade).await;
            requester.publish("fake", b"end").await;
            requester.flush().await;
            while !next_frame(&mut socket).await.unwrap().ends_with(b"fakeend") {}
            socket.write_all(malformed).await.unwrap();
            until_closed(&mut socket).await;
            until_total(&cluster, 0, "connected", 1).await;
            assert!(!requester.try_request("fake").await);
        }
        assert_round_trip(&mut requester, &mut responder, "real").await;
        cluster.stop().await;
    });
}

#[test]
fn broker_announces_address_and_drain() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 3).await;
        let upgrade = replace_third_broker(&mut cluster).await;
        let address =
            cluster.nodes[0].context().listeners().addresses("nats.listen")[0].to_string();
        let mut socket = open_link(&cluster, upgrade).await;
        let status = |is_draining: u8| {
            let head = [STATUS_KIND, 1, u8::try_from(address.len()).unwrap()];
            [&head[..], address.as_bytes(), &[is_draining]].concat()
        };
        while next_frame(&mut socket).await.unwrap() != status(0) {}
        let observing = async {
            while next_frame(&mut socket).await.unwrap() != status(1) {}
            until_closed(&mut socket).await;
        };
        tokio::join!(cluster.nodes[0].stop(), observing);
        cluster.stop().await;
    });
}

#[test]
fn broker_of_older_release_is_skipped_until_its_upgrade() {
    simulator::test(async |world| {
        let mut cluster = start(&world, 3).await;
        replace_third_broker(&mut cluster).await;
        // Release 0.2.0 responds to an unknown path of its peer listener with 404.
        let third = &cluster.nodes[2];
        let listener = third.machine().run(TcpListener::bind(third.peer_listen)).await.unwrap();
        let dials = watch::Sender::new(0);
        let older_release = async {
            loop {
                let mut socket = BufReader::new(listener.accept().await.unwrap().0);
                if read_head(&mut socket).await.contains(PATH) {
                    let response = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
                    let _ = socket.write_all(response).await;
                    dials.send_modify(|count| *count += 1);
                }
            }
        };
        let mut responder = Client::subscriber(&cluster, 0, "time").await;
        let using_others = async {
            eventually("both brokers have dialed", async || *dials.borrow() >= 2).await;
            let mut requester = Client::connect(&cluster, 1).await;
            assert_round_trip(&mut requester, &mut responder, "time").await;
        };
        tokio::select! {
            () = older_release => (),
            () = using_others => (),
        }

        drop(listener);
        cluster.nodes[2].start().await;
        let mut requester = Client::connect(&cluster, 2).await;
        assert_round_trip(&mut requester, &mut responder, "time").await;
        cluster.stop().await;
    });
}
