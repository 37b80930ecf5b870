//! Connection, disconnection and reconnection.

use super::network::Proxy;
use super::*;

/// Returns true for events about the outbound stream.
fn is_outbound_event(event: &Incoming) -> bool {
    !matches!(event, Incoming::Frame { .. } | Incoming::InboundClosed { .. })
}

#[tokio::test]
async fn messages_arrive_in_order_in_both_directions() {
    const COUNT: u64 = 2000;
    let (mut one, mut two) = pair().await;
    for index in 1..=COUNT {
        one.send(two.id, small(index));
        two.send(one.id, small(index));
    }
    for node in [&mut one, &mut two] {
        let mut received = Vec::new();
        while received.len() < COUNT as usize {
            received.extend(node.next_messages().await.iter().map(index_of));
        }
        assert_eq!(received, (1..=COUNT).collect::<Vec<_>>());
    }
    let peer_metrics = one.peer_metrics(two.id);
    assert_eq!(peer_metrics.sent_messages.get(), COUNT);
    assert_eq!(peer_metrics.received_messages.get(), COUNT);
    assert!(peer_metrics.sent_frames.get() <= COUNT, "queued messages share frames");
}

#[tokio::test]
async fn frames_are_attributed_to_their_sender() {
    let mut nodes = vec![Node::start(1).await, Node::start(2).await, Node::start(3).await];
    let all: Vec<_> = nodes.iter().map(|node| (node.id, node.address)).collect();
    for node in &nodes {
        node.set_peers(&all);
    }
    for node in &mut nodes {
        let mut left: Vec<NodeId> = all.iter().map(|(id, _)| *id).collect();
        left.retain(|id| *id != node.id);
        while !left.is_empty() {
            if let Incoming::Connected { node } = node.next().await {
                left.retain(|id| *id != node);
            }
        }
    }
    for from in [0, 1] {
        nodes[from].send(NodeId(3), small(from as u64 + 1));
    }
    let mut senders = BTreeMap::new();
    while senders.len() < 2 {
        if let Incoming::Frame { from, frame } = nodes[2].next().await {
            senders.insert(from.0, index_of(&frame.messages[0].1));
        }
    }
    assert_eq!(senders, BTreeMap::from([(1, 1), (2, 2)]));
}

#[tokio::test]
async fn killed_peer_is_reported_refused_once_and_reconnects() {
    let (mut one, mut two) = pair().await;
    let node = two.id;
    // Simulate a process exit: close the listener and all sockets.
    two.transport.set_peers(BTreeMap::new());
    two.kill_listener().await;
    let lost = one.until(is_outbound_event).await;
    assert_eq!(lost, Incoming::Disconnected { node, unsent: vec![] });
    let refused = one.until(is_outbound_event).await;
    assert_eq!(refused, Incoming::Refused { node });
    // Queued while disconnected, within the small limit.
    one.send(node, small(5));

    two.revive_listener().await;
    let back = one.until(is_outbound_event).await;
    assert_eq!(back, Incoming::Connected { node }, "Refused is reported once");
    one.send(node, small(6));
    let mut received = Vec::new();
    while received.len() < 2 {
        received.extend(two.next_messages().await.iter().map(index_of));
    }
    assert_eq!(received, [5, 6]);
}

/// The driver relies on this event to fail forwards whose replies are lost.
#[tokio::test]
async fn inbound_close_is_reported_after_last_frame() {
    let (mut one, mut two) = pair().await;
    two.send(one.id, small(1));
    assert_eq!(one.next_messages().await.len(), 1);
    // Close only the inbound stream. The outbound one keeps working.
    two.transport.set_peers(BTreeMap::new());
    let event = one.until(|event| !matches!(event, Incoming::Frame { .. })).await;
    assert_eq!(event, Incoming::InboundClosed { node: two.id });
    one.send(two.id, small(2));
    assert_eq!(two.next_messages().await.len(), 1);
}

#[tokio::test]
async fn peer_with_open_inbound_stream_is_not_reported_refused() {
    let (mut one, mut two) = pair().await;
    // Close only the listener. The peer's stream to this node stays open.
    two.kill_listener().await;
    one.until(|event| matches!(event, Incoming::Disconnected { .. })).await;
    for sent_ms in 1..=3 {
        two.send(one.id, beat(sent_ms));
        let event = one.next().await;
        assert!(matches!(event, Incoming::Frame { .. }), "{event:?}");
    }
    // Now close that stream too.
    two.transport.set_peers(BTreeMap::new());
    let event = one.until(is_outbound_event).await;
    assert_eq!(event, Incoming::Refused { node: two.id });
}

#[tokio::test]
async fn timeout_and_dns_failure_are_not_reported_refused() {
    let mut settings = config(1);
    settings.connect_timeout = Duration::from_millis(100);
    let mut one = Node::start_with(settings, 64).await;
    // The kernel accepts connections into the backlog, but nothing responds.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = BTreeMap::from([
        (NodeId(2), url(mute.local_addr().unwrap())),
        (NodeId(3), "http://unknown.invalid:1".to_owned()),
        (NodeId(4), "not an address".to_owned()),
    ]);
    one.transport.set_peers(urls);
    let event = tokio::time::timeout(Duration::from_millis(700), one.inbox.recv()).await;
    assert!(event.is_err(), "{event:?}");
}

#[tokio::test]
async fn peer_that_starts_late_is_refused_then_connected() {
    let mut one = Node::start(1).await;
    let mut two = Node::start(2).await;
    two.kill_listener().await;
    one.set_peers(&[(two.id, two.address)]);
    assert_eq!(one.next().await, Incoming::Refused { node: two.id });
    two.revive_listener().await;
    one.until_connected(two.id).await;
}

#[tokio::test]
async fn stream_failure_in_one_direction_leaves_other_working() {
    // Only the idle timeout detects a black hole.
    let mut settings = config(1);
    settings.idle_timeout = Duration::from_secs(4);
    let mut one = Node::start_with(settings, 64).await;
    let mut two = Node::start(2).await;
    let proxy = Proxy::to(two.address).await;
    one.set_peers(&[(two.id, proxy.address)]);
    two.set_peers(&[(one.id, one.address)]);
    one.until_connected(two.id).await;
    two.until_connected(one.id).await;

    proxy.black_hole(true);
    let lost = one.until(|event| matches!(event, Incoming::Disconnected { .. })).await;
    assert_eq!(lost, Incoming::Disconnected { node: two.id, unsent: vec![] });
    two.send(one.id, small(1));
    assert_eq!(one.next_messages().await.len(), 1, "the other direction works");

    proxy.black_hole(false);
    let back = one.next().await;
    assert_eq!(back, Incoming::Connected { node: two.id }, "Refused is never reported");
    one.send(two.id, small(2));
    assert_eq!(index_of(&two.next_messages().await[0]), 2);
}

#[tokio::test]
async fn peers_can_be_moved_removed_and_added_at_runtime() {
    let mut one = Node::start(1).await;
    let mut two = Node::start(2).await;
    one.set_peers(&[(two.id, two.address)]);
    one.until_connected(two.id).await;

    let proxy = Proxy::to(two.address).await;
    one.set_peers(&[(two.id, proxy.address)]);
    let node = two.id;
    assert_eq!(one.next().await, Incoming::Disconnected { node, unsent: vec![] });
    assert_eq!(one.next().await, Incoming::Connected { node });
    assert_eq!(proxy.connections(), 1);
    one.send(node, small(1));
    assert_eq!(two.next_messages().await.len(), 1);

    one.set_peers(&[(two.id, proxy.address)]);
    one.send(node, small(2));
    assert_eq!(two.next_messages().await.len(), 1, "the same address changes nothing");

    one.set_peers(&[]);
    assert_eq!(one.next().await, Incoming::Disconnected { node, unsent: vec![] });
    assert_eq!(one.transport.send(node, forward(9)).forwards, [9]);
    one.set_peers(&[(two.id, two.address)]);
    one.until_connected(node).await;
}

#[tokio::test]
async fn mismatched_hello_is_rejected_with_reason() {
    let two = Node::start(2).await;
    let mut wrong_cluster = config(1);
    wrong_cluster.cluster = 0xbad;
    let cases = [
        (wrong_cluster, NodeId(2), "cluster"),
        (config(1), NodeId(7), "node ID mismatch"),
        (config(2), NodeId(2), "copy of the other"),
    ];
    for (settings, called, reason) in cases {
        let hello = wire::Hello {
            version: wire::VERSION,
            cluster: settings.cluster,
            from: settings.node,
            to: called,
            epoch: settings.epoch,
            url: String::new(),
            origin: None,
        };
        let (status, text) = requests::post(two.address, hello.encode()).await;
        assert_eq!(status, 409);
        assert!(text.contains(reason), "{text}");
        assert!(text.contains("urn:quartet:problem:conflict"), "{text}");
        // A transport with these settings reports no connection.
        let mut mismatched = Node::start_with(settings, 8).await;
        mismatched.set_peers(&[(called, two.address)]);
        let event = tokio::time::timeout(Duration::from_millis(100), mismatched.inbox.recv()).await;
        assert!(event.is_err(), "{event:?}");
    }
}

#[tokio::test]
async fn new_stream_supersedes_older_stream_of_same_node() {
    let (mut one, mut two) = pair().await;
    // Another process with the same node ID.
    let mut former = Node::start(1).await;
    former.set_peers(&[(two.id, two.address)]);
    former.until_connected(two.id).await;
    former.send(two.id, small(7));
    assert_eq!(index_of(&two.next_messages().await[0]), 7);
    one.until(|event| matches!(event, Incoming::Disconnected { .. })).await;
}
