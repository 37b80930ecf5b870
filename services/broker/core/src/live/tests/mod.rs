//! Tests of the hub with recording sinks and links. The integration tests cover permissions.

mod draining;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chassis::Caller;
use consensus::NodeId;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::live::InboxRule;
use telemetry::metrics::Registry;
use tokio::time::Instant;

use super::backpressure::{MAX_ALLOWANCE, MAX_EXPIRED_PAUSES, MAX_PAUSE, MIN_PUBLISHER_RATE};
use super::request::new_inbox;
use super::*;
use crate::config::Settings;

const INBOX: &str = "_INBOX.0123456789abcdef";

/// A sink or link that records what it receives as lines of text.
struct Recorder {
    lines: Mutex<Vec<String>>,
    delivery: Mutex<Delivery>,
    wakeups: AtomicUsize,
}

impl Recorder {
    fn new() -> Arc<Self> {
        let delivery = Mutex::new(Delivery::Queued);
        Arc::new(Self { lines: Mutex::default(), delivery, wakeups: AtomicUsize::new(0) })
    }

    fn respond(&self, delivery: Delivery) {
        *self.delivery.lock().unwrap() = delivery;
    }

    fn record(&self, line: String) -> Delivery {
        let delivery = *self.delivery.lock().unwrap();
        if delivery != Delivery::Dropped {
            self.lines.lock().unwrap().push(line);
        }
        delivery
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lines.lock().unwrap())
    }
}

impl Sink for Recorder {
    fn deliver(&self, message: &Message<'_>) -> Delivery {
        let parts = [message.subject, message.headers, message.payload];
        self.record(String::from_utf8(parts.concat()).unwrap())
    }

    fn wake(&self) {
        self.wakeups.fetch_add(1, Ordering::Relaxed);
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    fn finished(&self) {
        self.record("finished".into());
    }
}

impl Link for Recorder {
    fn forward(&self, message: &Message<'_>, groups: &[&str]) -> Delivery {
        self.record(format!("{} [{}]", message.subject.escape_ascii(), groups.join(" ")))
    }

    fn interest(&self, interest: &Interest<'_>) {
        let Interest { pattern, group, members, .. } = interest;
        self.record(format!("{pattern} {} = {members}", group.unwrap_or("-")));
    }

    fn has_reply_grant(&self, _: &str, _: &[u8]) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }

    fn wake(&self) {
        Sink::wake(self);
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Sink::drained(self)
    }
}

fn hub_with(inboxes: InboxRule, live: LiveSettings) -> Arc<Hub> {
    let config = Settings { live, ..Settings::default() };
    Arc::new(Hub::detached(NodeId(1), &config, inboxes, &Registry::default()))
}

fn new_client() -> Client {
    hub_with(InboxRule::Private, LiveSettings::default()).client(Caller::default())
}

/// A subscription with its sink.
struct Listener {
    sink: Arc<Recorder>,
    subscription: Subscription,
}

fn listen(client: &Client, pattern: &str, group: Option<&str>) -> Listener {
    let sink = Recorder::new();
    let group = group.map(str::as_bytes);
    let subscription = client.subscribe(pattern.as_bytes(), group, sink.clone()).unwrap();
    Listener { sink, subscription }
}

/// Both streams of the link to another broker.
struct Remote {
    link: Arc<Recorder>,
    peer: Peer,
    _attachment: peer::Attachment,
}

impl Remote {
    fn connect(client: &Client, broker: u64) -> Self {
        let link = Recorder::new();
        let _attachment = client.hub.attach(NodeId(broker), link.clone());
        Self { link, peer: client.hub.peer(NodeId(broker)), _attachment }
    }

    fn announce(&mut self, pattern: &str, group: Option<&str>, members: u32) {
        self.peer.set_interest(&Interest { pattern, group, members, owner: 0 }).unwrap();
    }
}

fn message(subject: &str) -> Message<'_> {
    Message { subject: subject.as_bytes(), ..Message::default() }
}

fn publish(publisher: &mut Publisher, subject: &str) -> bool {
    publisher.publish(&message(subject)).unwrap()
}

#[test]
fn batch_wakes_subscriber_and_counts_messages_once() {
    let client = new_client();
    let listener = listen(&client, "a.*", None);
    let mut publisher = client.publisher();
    let matched = ["a.1", "b", "a.2", "a.1"].map(|subject| publish(&mut publisher, subject));
    assert_eq!(matched, [true, false, true, true]);
    assert_eq!(listener.sink.take(), ["a.1", "a.2", "a.1"]);
    assert_eq!(listener.sink.wakeups.load(Ordering::Relaxed), 0);

    assert!(publisher.flush().is_none());
    assert_eq!(listener.sink.wakeups.load(Ordering::Relaxed), 1);
    let metrics = &client.hub.metrics;
    assert_eq!(metrics.published_messages.get(), 4);
    assert_eq!(metrics.delivered_messages.get(), 3);
    assert_eq!(metrics.unmatched_messages.get(), 1);

    publish(&mut publisher, "a.1");
    drop(publisher);
    assert_eq!(listener.sink.wakeups.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn batch_ends_when_its_copies_are_large_although_no_subscriber_is_congested() {
    let client = new_client();
    let listeners: Vec<_> = (0..100).map(|_| listen(&client, "news", None)).collect();
    let mut publisher = client.publisher();
    let payload = vec![0; 100_000];
    let large = Message { payload: &payload, ..message("news") };
    assert!(publisher.publish(&large).unwrap());
    assert!(!publisher.is_congested());
    assert!(publisher.publish(&large).unwrap());
    assert!(publisher.is_congested());
    publisher.flush().expect("the subscribers get their turn").wait().await;
    assert!(!publisher.is_congested());
    drop(listeners);
}

#[test]
fn cached_routes_follow_changes_of_subscriptions() {
    let client = new_client();
    let mut publisher = client.publisher();
    let subjects: Vec<_> = (0..20).map(|number| format!("a.{number}")).collect();
    for subject in subjects.iter().map(String::as_str).chain([INBOX]).cycle().take(50) {
        assert!(!publish(&mut publisher, subject));
        let listener = listen(&client, subject, None);
        assert!(publish(&mut publisher, subject));
        let sink = listener.sink.clone();
        drop(listener);
        assert!(!publish(&mut publisher, subject));
        assert_eq!(sink.take(), [subject]);
    }
    assert_eq!(client.hub.table().bytes(), 0);
}

#[test]
fn inbox_subscription_keeps_cached_routes_valid() {
    let client = new_client();
    let mut remote = Remote::connect(&client, 2);
    let generation = client.hub.generation();
    drop(listen(&client, INBOX, None));
    remote.announce(INBOX, None, 1);
    assert_eq!(client.hub.generation(), generation);
}

#[test]
fn invalid_message_is_rejected_also_on_cached_route() {
    let client = new_client();
    let listener = listen(&client, ">", None);
    let mut publisher = client.publisher();
    publish(&mut publisher, "a");
    for subject in ["", "a b", "a..b"] {
        let result = publisher.publish(&message(subject));
        assert!(matches!(result, Err(PublishError::InvalidSubject(_))), "{subject}");
    }
    let result = publisher.publish(&Message { reply: b"r\r\nPUB", ..message("a") });
    assert!(matches!(result, Err(PublishError::InvalidReply(_))));
    let payload = vec![0; client.hub.max_message_bytes()];
    let result = publisher.publish(&Message { headers: b"h", payload: &payload, ..message("a") });
    assert!(matches!(result, Err(PublishError::TooLarge { .. })));
    assert_eq!(listener.sink.take(), ["a"]);
}

#[test]
fn queue_group_merges_patterns_and_weights_brokers_by_members() {
    let client = new_client();
    let members = [listen(&client, "a.*", Some("g")), listen(&client, ">", Some("g"))];
    let other_group = listen(&client, "a.b", Some("h"));
    let mut remote = Remote::connect(&client, 2);
    remote.announce("a.b", Some("g"), 4);
    remote.announce("*.b", Some("g"), 2);
    remote.link.take();
    let mut publisher = client.publisher();
    for _ in 0..8_000 {
        publish(&mut publisher, "a.b");
    }
    assert_eq!(other_group.sink.take().len(), 8_000);
    let local = members.each_ref().map(|member| member.sink.take().len());
    assert_eq!(local[0] + local[1] + remote.link.take().len(), 8_000);
    // The expected share is 1,000, and the margin is 10 standard deviations.
    assert!(local.iter().all(|count| (700..1_300).contains(count)), "{local:?}");
}

#[test]
fn queue_group_skips_member_or_link_that_drops_message() {
    let client = new_client();
    let closed = listen(&client, "a", Some("g"));
    closed.sink.respond(Delivery::Dropped);
    let mut publisher = client.publisher();
    assert!(!publish(&mut publisher, "a"));
    let open = listen(&client, "a", Some("g"));
    assert!((0..50).all(|_| publish(&mut publisher, "a")));
    assert_eq!(open.sink.take().len(), 50);

    let mut remote = Remote::connect(&client, 2);
    remote.announce("a", Some("g"), 10);
    remote.link.respond(Delivery::Dropped);
    assert!((0..50).all(|_| publish(&mut publisher, "a")));
    assert_eq!(open.sink.take().len(), 50);
}

#[test]
fn client_without_echo_skips_own_subscriptions_and_members() {
    let client = new_client().without_echo();
    let own = [listen(&client, "a", None), listen(&client, "a", Some("g"))];
    let mut publisher = client.publisher();
    assert!(!publish(&mut publisher, "a"));
    let other = listen(&client.hub.client(Caller::default()), "a", Some("g"));
    assert!((0..50).all(|_| publish(&mut publisher, "a")));
    assert_eq!(other.sink.take().len(), 50);
    assert!(own.iter().all(|listener| listener.sink.take().is_empty()));
}

#[test]
fn limit_counts_from_start_and_ends_interest() {
    let client = new_client();
    let remote = Remote::connect(&client, 2);
    let early = listen(&client, "a", None);
    let late = listen(&client, "a", None);
    let mut publisher = client.publisher();
    publish(&mut publisher, "a");
    early.subscription.limit(1);
    late.subscription.limit(2);
    assert!(publish(&mut publisher, "a"));
    assert!(!publish(&mut publisher, "a"));
    assert_eq!(early.sink.take(), ["a", "finished"]);
    assert_eq!(late.sink.take(), ["a", "a", "finished"]);
    drop((early, late));
    assert_eq!(remote.link.take(), ["a - = 1", "a - = 2", "a - = 1", "a - = 0"]);
}

#[test]
fn concurrent_publishers_keep_their_order_and_respect_limit() {
    let client = new_client();
    let all = listen(&client, "a.*", None);
    let limited = listen(&client, "a.*", None);
    limited.subscription.limit(1_000);
    std::thread::scope(|scope| {
        for subject in ["a.0", "a.1", "a.2"] {
            let client = &client;
            scope.spawn(move || {
                let mut publisher = client.publisher();
                for number in 0..1_000 {
                    let payload = format!(" {number:04}");
                    let message = Message { payload: payload.as_bytes(), ..message(subject) };
                    publisher.publish(&message).unwrap();
                    drop(listen(client, "a.>", Some("churn")));
                }
            });
        }
    });
    let lines = all.sink.take();
    assert_eq!(lines.len(), 3_000);
    for subject in ["a.0", "a.1", "a.2"] {
        assert!(lines.iter().filter(|line| line.starts_with(subject)).is_sorted());
    }
    assert_eq!(limited.sink.take().iter().filter(|line| *line != "finished").count(), 1_000);
}

#[test]
fn no_responders_status_reaches_only_requester() {
    let client = new_client().without_echo();
    let other = listen(&client.hub.client(Caller::default()), "reply.*", None);
    let own = listen(&client, "reply.*", None);
    client.publisher().no_responders(&Message { reply: b"reply.1", ..message("a") });
    assert_eq!(own.sink.take(), ["reply.1NATS/1.0 503\r\nNats-Subject: a\r\n\r\n"]);
    assert!(other.sink.take().is_empty());
}

#[test]
fn wildcards_match_inbox_only_without_tokens() {
    for (inboxes, expected) in [(InboxRule::Private, 0), (InboxRule::Public, 2)] {
        let client = hub_with(inboxes, LiveSettings::default()).client(Caller::default());
        let listeners = [">", "*.>", "_INBOX.*.*"].map(|pattern| listen(&client, pattern, None));
        let mut remote = Remote::connect(&client, 2);
        let subject = format!("{INBOX}.1");
        remote.peer.deliver(&message(&subject), &[]);
        remote.announce(">", None, 1);
        assert_eq!(publish(&mut client.publisher(), &subject), expected > 0);
        assert!(listeners.iter().all(|listener| listener.sink.take().len() == expected));
    }
}

#[test]
fn inbox_of_another_token_is_forbidden_until_its_link_ends() {
    let client = new_client();
    let mut remote = Remote::connect(&client, 2);
    let interest = Interest { pattern: INBOX, group: None, members: 1, owner: 7 };
    remote.peer.set_interest(&interest).unwrap();
    let pattern = format!("{INBOX}.>");
    let result = client.subscribe(pattern.as_bytes(), None, Recorder::new());
    assert!(matches!(result, Err(SubscribeError::Forbidden(_))));
    drop(remote);
    drop(listen(&client, &pattern, None));
    assert_eq!(client.hub.table().inbox_owner(INBOX.as_bytes()), None);
}

#[test]
fn message_crosses_link_once_with_its_groups() {
    let client = new_client();
    let mut remote = Remote::connect(&client, 2);
    let mut idle = Remote::connect(&client, 3);
    idle.announce("b", None, 1);
    for (pattern, group) in [("a", None), ("*", None), ("a", Some("h")), (">", Some("g"))] {
        remote.announce(pattern, group, 1);
    }
    publish(&mut client.publisher(), "a");
    assert_eq!(remote.link.take(), ["a [g h]"]);
    assert!(idle.link.take().is_empty());
}

#[test]
fn message_of_peer_reaches_named_groups_and_is_not_forwarded() {
    let client = new_client();
    let listeners = [None, Some("g"), Some("h")].map(|group| listen(&client, "a", group));
    let mut remote = Remote::connect(&client, 2);
    let mut third = Remote::connect(&client, 3);
    assert_eq!(third.link.take(), ["a - = 1", "a g = 1", "a h = 1"]);
    third.announce("a", None, 1);
    third.announce("a", Some("h"), 100);
    remote.peer.deliver(&message("a"), &["h", "unknown"]);
    assert!(third.link.take().is_empty());
    assert_eq!(listeners.map(|listener| listener.sink.take().len()), [1, 0, 1]);
}

#[test]
fn newer_stream_replaces_interest_of_older_one() {
    let client = new_client();
    let mut publisher = client.publisher();
    let mut older = Remote::connect(&client, 2);
    older.announce("a", None, 1);
    assert!(publish(&mut publisher, "a"));
    let mut newer = Remote::connect(&client, 2);
    newer.announce("b", None, 1);
    older.announce("c", None, 1);
    assert!(!publish(&mut publisher, "a") && !publish(&mut publisher, "c"));
    drop(older);
    assert!(publish(&mut publisher, "b"));
    assert_eq!(newer.link.take(), ["b []"]);
    drop(newer);
    assert!(!publish(&mut publisher, "b"));
    assert_eq!(client.hub.table().bytes(), 0);
}

#[test]
fn withdrawn_member_takes_only_messages_in_flight() {
    let client = new_client();
    let mut remote = Remote::connect(&client, 2);
    let Listener { sink, subscription } = listen(&client, "a", Some("g"));
    subscription.withdraw();
    assert_eq!(remote.link.take(), ["a g = 1", "a g = 0"]);
    assert!(!publish(&mut client.publisher(), "a"));
    remote.peer.deliver(&message("a"), &["g"]);
    drop(subscription);
    remote.peer.deliver(&message("a"), &["g"]);
    assert_eq!(sink.take(), ["a"]);
    assert_eq!(client.hub.table().bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn stuck_subscriber_pauses_publisher_for_bounded_time() {
    let client = new_client();
    let listener = listen(&client, "a", None);
    // The subscriber recovers between the rounds, and then counts again.
    for _ in 0..2 {
        let mut publisher = client.publisher();
        listener.sink.respond(Delivery::Congested);
        let start = Instant::now();
        for _ in 0..100 {
            publish(&mut publisher, "a");
            if let Some(pause) = publisher.flush() {
                pause.wait().await;
            }
        }
        assert_eq!(start.elapsed(), MAX_PAUSE * MAX_EXPIRED_PAUSES);
        listener.sink.respond(Delivery::Queued);
        publish(&mut publisher, "a");
        assert!(publisher.flush().is_none());
    }
}

/// A sink that is always congested, and drains just before each pause would expire.
struct Trickle;

impl Sink for Trickle {
    fn deliver(&self, _: &Message<'_>) -> Delivery {
        Delivery::Congested
    }

    fn wake(&self) {}

    fn drained(&self) -> BoxFuture<'_, ()> {
        tokio::time::sleep(MAX_PAUSE / 2).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn trickling_subscriber_cannot_slow_publisher_below_minimum_rate() {
    let client = new_client();
    let _subscription = client.subscribe(b"a", None, Arc::new(Trickle)).unwrap();
    let mut publisher = client.publisher();
    let payload = [0; 10_000];
    let start = Instant::now();
    for _ in 0..MIN_PUBLISHER_RATE / 10_000 {
        publisher.publish(&Message { payload: &payload, ..message("a") }).unwrap();
        if let Some(pause) = publisher.flush() {
            pause.wait().await;
        }
    }
    let expected = Duration::from_secs(1) + MAX_ALLOWANCE;
    assert!(start.elapsed().abs_diff(expected) < 5 * MAX_PAUSE, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn queue_subscription_ends_pause_when_read_and_fails_beyond_its_limit() {
    let live = LiveSettings { max_pending_bytes: 4 * HIGH_WATER_BYTES, ..LiveSettings::default() };
    let client = hub_with(InboxRule::Private, live).client(Caller::default());
    let mut queue = client.subscribe_queue(b"a", None).unwrap();
    let mut publisher = client.publisher();
    let payload = vec![0; HIGH_WATER_BYTES];
    let large = Message { payload: &payload, ..message("a") };

    publisher.publish(&large).unwrap();
    assert!(publisher.is_congested());
    let start = Instant::now();
    let ((), received) = tokio::join!(publisher.flush().unwrap().wait(), queue.recv());
    assert!(received.unwrap().borrow() == large);
    assert_eq!(start.elapsed(), Duration::ZERO);

    let taken = [(); 5].map(|()| publisher.publish(&large).unwrap());
    assert_eq!(taken, [true, true, true, false, false]);
    drop(publisher);
    assert_eq!(queue.recv().await.err(), Some(SlowSubscriber));
    assert_eq!(client.hub.metrics.slow_subscribers.with(&["rest"]).get(), 1);
    assert_eq!(client.hub.metrics.dropped_messages.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn request_returns_reply_or_reason_and_leaves_no_inbox() {
    let client = new_client();
    let caller = Caller::default();
    let request = || client.hub.request(&caller, message("a"), Duration::from_secs(1));
    assert!(matches!(request().await, Err(RequestError::NoResponders)));

    let mut service = client.subscribe_queue(b"a", None).unwrap();
    let respond = async {
        let inbox = service.recv().await.unwrap().reply.unwrap();
        let reply = Message { payload: b"pong", ..message(&inbox) };
        assert!(client.hub.publish(&caller, reply).await.unwrap());
    };
    let (reply, ()) = tokio::join!(request(), respond);
    assert_eq!(reply.unwrap().payload, "pong");

    assert!(matches!(request().await, Err(RequestError::Timeout)));
    assert_eq!(client.hub.table().subscriptions(), 1);
}

#[test]
fn full_index_rejects_local_subscription_and_keeps_remote_interest() {
    let live = LiveSettings { max_index_bytes: 1, ..LiveSettings::default() };
    let client = hub_with(InboxRule::Private, live).client(Caller::default());
    let first = listen(&client, "a", None);
    let result = client.subscribe(b"b", None, Recorder::new());
    assert!(matches!(result, Err(SubscribeError::IndexFull)));
    let mut remote = Remote::connect(&client, 2);
    remote.announce("c", None, 1);
    assert!(publish(&mut client.publisher(), "c"));
    drop((first, remote));
    drop(listen(&client, "b", None));
}

#[test]
fn listing_is_sorted_paged_and_hides_inboxes() {
    let client = new_client();
    let second_inbox = new_inbox();
    let _listeners = ["c", "b.*", "b.*", INBOX, &second_inbox].map(|to| listen(&client, to, None));
    let mut remote = Remote::connect(&client, 2);
    remote.announce("b.*", Some("g"), 3);
    let first_two = client.hub.list(&Caller::default(), "", None, 2).entries;
    let list = |prefix, after, limit| {
        let listing = client.hub.list(&Caller::default(), prefix, after, limit);
        let line =
            |entry: &ListEntry| format!("{} {}@{}", entry.pattern, entry.members, entry.broker.0);
        (listing.entries.iter().map(line).collect::<Vec<_>>().join(", "), listing.truncated)
    };
    assert_eq!(list("", None, 4), ("_INBOX.> 2@1, b.* 2@1, b.* 3@2, c 1@1".into(), false));
    assert_eq!(list("", first_two.last(), 1), ("b.* 3@2".into(), true));
    assert_eq!(list("c", None, 9), ("c 1@1".into(), false));
    assert_eq!(list(INBOX, None, 9), (String::new(), false));
}
