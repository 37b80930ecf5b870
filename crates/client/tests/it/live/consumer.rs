//! The consumer against real brokers.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::broker::{PullRequest, QueueSpec};
use client::CancellationToken;
use client::app::Clients;
use client::broker::{Broker, Message, Payload, SendOptions, Source};
use client::http::{Client, Config};
use futures_util::future::{join_all, try_join_all};
use telemetry::trace::{InSpan as _, Span};
use testkit::{Link, TIMEOUT, eventually, free_address};
use tokio::sync::Barrier;

use super::with_timeout;
use crate::process::Service;

const JOBS: Source<'static> = Source::Queue("jobs");

async fn start(spec: QueueSpec) -> (Service, Broker, CancellationToken) {
    let service = Service::start("broker", &[]).await;
    let broker = Broker::new(service.client());
    broker.put_queue("jobs", &spec).await.unwrap();
    (service, broker, CancellationToken::new())
}

async fn send(broker: &Broker, numbers: std::ops::Range<u32>) {
    let producer = broker.producer();
    let options = SendOptions::default();
    let sends =
        numbers.map(|number| producer.send("jobs", Payload::json(&number).unwrap(), &options));
    try_join_all(sends).await.unwrap();
}

async fn stop_when_empty(broker: &Broker, stop: &CancellationToken) {
    let is_empty = async || broker.queue("jobs").await.is_ok_and(|queue| queue.stats.messages == 0);
    eventually("the queue is empty", is_empty).await;
    stop.cancel();
}

#[tokio::test]
async fn handlers_outlast_deadlines_and_finish_after_stop() {
    let spec = QueueSpec { ack_deadline_seconds: Some(3.0), ..QueueSpec::default() };
    let (_service, broker, stop) = start(spec).await;
    send(&broker, 0..13).await;
    // More handlers than concurrent pulls.
    let barrier = Arc::new(Barrier::new(12));
    let stopper = stop.clone();
    let handler = move |_| async move {
        barrier.wait().await;
        stopper.cancel();
        tokio::time::sleep(Duration::from_secs(7)).await;
        Ok(())
    };
    let consume = broker.consumer(JOBS).concurrency(12).run(&stop, handler);
    with_timeout("the consumer stops", consume).await.unwrap();
    let stats = broker.queue("jobs").await.unwrap().stats;
    assert_eq!((stats.acked, stats.ready, stats.redelivered), (12, 1, 0));
}

#[tokio::test]
async fn failures_keep_fifo_order_and_reach_dead_letter_queue() {
    let (_service, broker, stop) = start(QueueSpec::default()).await;
    broker.put_queue("dead", &QueueSpec::default()).await.unwrap();
    let dead_letter = Some("dead".to_owned());
    let max_deliveries = Some(2);
    let spec = QueueSpec { fifo: true, dead_letter, max_deliveries, ..QueueSpec::default() };
    broker.put_queue("jobs", &spec).await.unwrap();
    send(&broker, 0..5).await;
    let calls = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&calls);
    let handler = move |message: Message| async move {
        let number: u32 = message.json()?;
        log.lock().unwrap().push(number);
        match number {
            1 => Err("é".repeat(200).into()),
            3 => panic!("number {number}"),
            _ => Ok(()),
        }
    };
    let consume = broker.consumer(JOBS).concurrency(4).run(&stop, handler);
    tokio::join!(consume, stop_when_empty(&broker, &stop)).0.unwrap();
    assert_eq!(*calls.lock().unwrap(), [0, 1, 1, 2, 3, 3, 4]);
    let dead = broker.peek("dead", None).await.unwrap().messages.into_iter();
    let reasons: Vec<_> =
        dead.map(|message| message.dead_letter.unwrap().failure.unwrap()).collect();
    assert_eq!(reasons, ["é".repeat(128), "the handler panicked: number 3".to_owned()]);
}

#[tokio::test]
async fn stop_releases_message_of_pull_in_flight() {
    let spec = QueueSpec { ack_deadline_seconds: Some(600.0), ..QueueSpec::default() };
    let (service, broker, stop) = start(spec).await;
    let (relay, client) = service.relayed().await;
    relay.set(Link::SlowResponses(Duration::from_secs(2)));
    send(&broker, 0..1).await;
    let consume = Broker::new(client).consumer(JOBS).run(&stop, async |_| Ok(()));
    let stop_in_flight = async {
        let is_leased = async || broker.queue("jobs").await.unwrap().stats.in_flight == 1;
        eventually("the message is leased", is_leased).await;
        stop.cancel();
        relay.set(Link::Open);
    };
    tokio::join!(consume, stop_in_flight).0.unwrap();
    let stats = broker.queue("jobs").await.unwrap().stats;
    // On a starved machine, the response can win the race and the handler runs.
    assert_eq!((stats.in_flight, stats.ready + stats.acked), (0, 1));
    let pulled = broker.pull(JOBS, &PullRequest::default()).await.unwrap();
    assert_eq!(pulled.messages.len() as u64, stats.ready);
}

#[tokio::test]
async fn subscriber_continues_trace_of_each_merged_publish() {
    let recorder = telemetry::testing::record();
    let (_service, broker, stop) = start(QueueSpec::default()).await;
    broker.put_topic("events", &Default::default()).await.unwrap();
    broker.put_subscription("events", "audit", &Default::default()).await.unwrap();
    let producer = broker.producer();
    let roots = [(); 3].map(|()| Span::server("root").start());
    let publishes = roots.iter().map(|root| {
        let payload = Payload::bytes(root.context().trace_id.to_string());
        producer.publish("events", None, payload).in_span(root)
    });
    try_join_all(publishes).await.unwrap();
    let barrier = Arc::new(Barrier::new(3));
    let stopper = stop.clone();
    let handler = move |message: Message| async move {
        barrier.wait().await;
        stopper.cancel();
        assert_eq!(message.bytes()?, telemetry::trace::current().unwrap().trace_id.to_string());
        Ok(())
    };
    let consumer = broker.consumer(Source::Subscription { topic: "events", name: "audit" });
    with_timeout("all are handled", consumer.concurrency(3).run(&stop, handler)).await.unwrap();
    for root in &roots {
        let spans = recorder.trace(root.context().trace_id);
        let named = |name| spans.iter().find(|span| span.name == name).unwrap();
        assert_eq!(named("process events").parent, Some(named("send events").context.span_id));
        assert!(spans.iter().all(|span| !span.failed), "{spans:?}");
    }
}

#[tokio::test]
async fn handler_replies_to_request() {
    let (_service, broker, stop) = start(QueueSpec::default()).await;
    let stopper = stop.clone();
    let handler = move |message: Message| async move {
        stopper.cancel();
        Ok(message.reply(Payload::json(&(message.json::<u32>()? * 2))?).await?)
    };
    let request = broker.requests().request("jobs", Payload::bytes("21"), 30.0);
    let (consumed, response) =
        tokio::join!(broker.consumer(JOBS).run(&stop, handler), request.send());
    consumed.unwrap();
    assert_eq!(response.unwrap().parse().unwrap().reply.unwrap().data.unwrap().get(), "42");
}

#[tokio::test]
async fn narrow_tokens_suffice_and_permanent_errors_are_returned() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.toml").display().to_string();
    let tokens = ["admin", "write", "consume"].map(|role| {
        let arguments = ["token", "new", role, "--role", role, "--file", &file];
        let output = Command::new(testkit::binary("quartet")).args(arguments).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    });
    let service = Service::start("broker", &[("QUARTET_AUTH__TOKENS_FILE", file)]).await;
    let [admin, writer, consumer] = tokens.map(|token| {
        let clients = Clients::from_variables(|name| match name {
            "QUARTET_BROKER_ENDPOINT" => Some(service.0.url()),
            "QUARTET_TOKEN" => Some(token.clone()),
            _ => None,
        });
        clients.unwrap().broker
    });
    let stop = CancellationToken::new();
    admin.put_queue("jobs", &QueueSpec::default()).await.unwrap();
    for (consumer, code) in [
        (writer.consumer(JOBS).concurrency(3), "forbidden"),
        (Broker::new(service.client()).consumer(JOBS), "unauthenticated"),
        (consumer.consumer(Source::Queue("missing")), "queue-not-found"),
        (consumer.consumer(JOBS).concurrency(0), "invalid-request"),
    ] {
        let result = with_timeout(code, consumer.run(&stop, async |_| Ok(()))).await;
        assert_eq!(&*result.unwrap_err().code, code);
    }
    let denied = consumer.producer().send("jobs", Payload::bytes("x"), &Default::default()).await;
    assert_eq!(&*denied.unwrap_err().code, "forbidden");
    send(&writer, 0..3).await;
    let consume = consumer.consumer(JOBS).run(&stop, async |_| Ok(()));
    tokio::join!(consume, stop_when_empty(&admin, &stop)).0.unwrap();
}

#[tokio::test]
async fn leader_kill_loses_and_duplicates_no_message() {
    let peers = [(); 3].map(|()| free_address());
    let environments = [0, 1, 2].map(|node| {
        let url = |node: usize| format!("http://{}", peers[node]);
        [
            ("QUARTET_NODE", format!("b{node}")),
            ("QUARTET_PEER_LISTEN", peers[node].to_string()),
            ("QUARTET_CLUSTER__INITIAL_PEERS__B0", url(0)),
            ("QUARTET_CLUSTER__INITIAL_PEERS__B1", url(1)),
            ("QUARTET_CLUSTER__INITIAL_PEERS__B2", url(2)),
        ]
    });
    let mut nodes =
        join_all(environments.iter().map(|environment| Service::start("broker", environment)))
            .await;
    let broker =
        Broker::new(Client::new(Config::default(), nodes.iter().map(Service::url)).unwrap());
    let spec =
        QueueSpec { ack_deadline_seconds: Some(2.0), replicas: Some(3), ..QueueSpec::default() };
    broker.requests().queue("jobs").put(&spec).send_with_retry(TIMEOUT).await.unwrap();
    let handled = Arc::new(Mutex::new(BTreeSet::new()));
    let stop = CancellationToken::new();
    let log = Arc::clone(&handled);
    let handler = move |message: Message| async move {
        log.lock().unwrap().insert((message.json::<u32>()?, message.id.clone()));
        Ok(())
    };
    let scenario = async {
        send(&broker, 0..20).await;
        let leader = eventually("the queue has a leader", async || {
            broker.queue("jobs").await.ok()?.placement?.leader?[1..].parse::<usize>().ok()
        });
        let leader = leader.await;
        tokio::join!(send(&broker, 20..40), nodes[leader].0.kill());
        send(&broker, 40..60).await;
        stop_when_empty(&broker, &stop).await;
    };
    let consume = broker.consumer(JOBS).concurrency(4).run(&stop, handler);
    tokio::join!(consume, Box::pin(scenario)).0.unwrap();
    // A message that was stored twice would have two IDs.
    let numbers: Vec<u32> = handled.lock().unwrap().iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, (0..60).collect::<Vec<_>>());
}
