//! The application building blocks against lost responses and permanent errors.

use std::sync::Arc;

use client::broker::{Broker, Payload, SendOptions, Source};
use client::coordinator::{Coordinator, WatchItem};
use client::http::{Client, Config};
use client::{CancellationToken, Outcome};
use futures_util::future::join_all;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::scripted_server::{ScriptedServer, Step, client, ok, problem, respond_with};

#[tokio::test]
async fn producer_merges_sends_and_retries_identical_batch() {
    let sent = ok(r#"{"count":3,"ids":["7","8","9"],"deduplicated":0}"#);
    let peer = ScriptedServer::start([Step::HangUp, problem(504, "indeterminate"), sent]).await;
    let producer = Broker::new(client(&[&peer])).producer();
    let options = SendOptions::default();
    let sends = ["a", "b", "c"].map(|data| producer.send("jobs", Payload::bytes(data), &options));
    let ids: Vec<_> = join_all(sends).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(ids, ["7", "8", "9"]);
    let received = peer.received();
    assert_eq!((received.len(), received[0].body.lines().count()), (3, 3));
    let key = received[0].header("idempotency-key").unwrap();
    assert!(received.iter().all(|request| request.header("idempotency-key") == Some(key)));
    assert!(received.iter().all(|request| request.body == received[0].body));
}

#[tokio::test]
async fn producer_does_not_split_batch_that_may_be_stored() {
    let peer = ScriptedServer::start([Step::HangUp, problem(429, "queue-full")]).await;
    let producer = Broker::new(client(&[&peer])).producer();
    let options = SendOptions::default();
    let sends = ["a", "b"].map(|data| producer.send("jobs", Payload::bytes(data), &options));
    for result in join_all(sends).await {
        assert_eq!(result.unwrap_err().outcome, Outcome::Unknown);
    }
    assert_eq!(peer.received().len(), 2);
}

#[tokio::test]
async fn request_without_idempotency_is_not_retried_after_lost_response() {
    let peer = ScriptedServer::start([Step::HangUp]).await;
    let request = Broker::new(client(&[&peer])).requests().purge("jobs");
    let error = request.send_with_retry(testkit::TIMEOUT).await.unwrap_err();
    assert_eq!((error.outcome, peer.received().len()), (Outcome::Unknown, 1));
}

#[tokio::test]
async fn put_keeps_its_generated_key_throughout_outage() {
    let written = ok(r#"{"revision":3,"create_revision":2,"version":2}"#);
    let script = [Step::HangUp, Step::HangUp, Step::HangUp, Step::HangUp, written];
    let peer = ScriptedServer::start(script).await;
    let put = Coordinator::new(client(&[&peer])).requests().put(b"a", "1");
    put.send_with_retry(testkit::TIMEOUT).await.unwrap();
    let received = peer.received();
    let key = received[0].header("idempotency-key").unwrap();
    assert_eq!(received.len(), 5);
    assert!(received.iter().all(|request| request.header("idempotency-key") == Some(key)));
}

#[tokio::test]
async fn update_retries_lost_write_without_applying_change_again() {
    let read = ok(r#"{"key":"n","value":"1","create_revision":2,"mod_revision":2,"version":1}"#);
    let written = ok(r#"{"revision":3,"create_revision":2,"version":2}"#);
    let peer = ScriptedServer::start([read, Step::HangUp, written]).await;
    let coordinator = Coordinator::new(client(&[&peer]));
    assert_eq!(coordinator.update_json(b"n", |n: &mut u32| *n += 1).await.unwrap(), 2);
    let received = peer.received();
    let [_, first, second] = &received[..] else { panic!("{received:?}") };
    assert_eq!(first.header("idempotency-key").unwrap(), second.header("idempotency-key").unwrap());
    assert_eq!((&*second.body, second.header("if-match")), ("2", Some("\"2\"")));
}

#[tokio::test]
async fn watch_skips_replayed_part_of_revision() {
    let put = |key: &&str| format!("event: put\ndata: {{\"revision\":5,\"key\":\"{key}\"}}\n\n");
    let stream = |keys: &[&str]| respond_with(200, "", &keys.iter().map(put).collect::<String>());
    let script = [stream(&["a", "b"]), stream(&["a"]), stream(&["a", "b", "c"])];
    let peer = ScriptedServer::start(script).await;
    let mut watch = Coordinator::new(client(&[&peer])).watch_prefix(b"", Some(5)).await.unwrap();
    for key in ["a", "b", "c"] {
        let WatchItem::Put(event) = watch.next().await.unwrap() else { panic!("expected a put") };
        assert_eq!(event.key, key.into());
    }
}

#[tokio::test]
async fn untrusted_certificate_stops_consumer() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let provider = Arc::new(tls_provider::ring());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let serve = async {
        while let Ok((socket, _)) = listener.accept().await {
            assert!(acceptor.accept(socket).await.is_err());
        }
    };
    let broker = Broker::new(Client::new(Config::default(), [url]).unwrap());
    let stop = CancellationToken::new();
    let consume = broker.consumer(Source::Queue("jobs")).run(&stop, async |_| Ok(()));
    tokio::select! {
        result = consume => assert!(result.unwrap_err().detail.contains("certificate")),
        _ = tokio::time::timeout(testkit::TIMEOUT, serve) => panic!("the consumer still retries"),
    }
}
