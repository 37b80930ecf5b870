//! The signals with which each protocol reports a token's rate limit.

use broker::Config;
use chassis::clock::Clock;
use chassis::testing::{Options, Running, token_entry};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster_node::start_broker;

const FETCH: i16 = 1;
const LIST_GROUPS: i16 = 16;
const SASL_HANDSHAKE: i16 = 17;
const SASL_AUTHENTICATE: i16 = 36;

fn write_tokens(dir: &TempDir, limit: &str) {
    let limited = token_entry("limited", &format!("roles = ['admin']\n{limit}"));
    let tokens = limited + &token_entry("free", "roles = ['admin']");
    std::fs::write(dir.path().join("tokens.toml"), tokens).unwrap();
}

/// Starts a broker whose clock stands still, so that no allowance accrues.
async fn start(limit: &str) -> (Running<Config>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    write_tokens(&dir, limit);
    let mut config = Config::default();
    config.base.data_dir = dir.path().join("data");
    config.auth.tokens_file = dir.path().join("tokens.toml").to_str().unwrap().to_owned();
    let mut options = Options::of::<Config>();
    options.clock = Clock::manual(Clock::system().unix_ms());
    let settings = json!({ "kafka": { "listen": ["127.0.0.1:0"] } });
    options.extensions = options.extensions.with_service(&settings);
    let broker = start_broker(config, options).await.unwrap();
    (broker, dir)
}

#[tokio::test]
async fn http_apis_reject_in_their_own_format_and_store_nothing() {
    let (broker, _dir) = start("requests_per_second = 1").await;
    let http = reqwest::Client::new();
    let url = |path: &str| format!("{}{path}", broker.url);
    let created = http.put(url("/v1/queues/jobs")).bearer_auth("limited").json(&json!({}));
    assert_eq!(created.send().await.unwrap().status(), 201);

    let signature = "AWS4-HMAC-SHA256 Credential=limited/20260101/eu/sqs/aws4_request, Signature=0";
    let sqs = http
        .post(url("/"))
        .header("authorization", signature)
        .header("x-amz-target", "AmazonSQS.SendMessage")
        .json(&json!({ "QueueUrl": url("/000000000000/jobs"), "MessageBody": "m" }));
    for (request, expected) in [
        (http.post(url("/v1/queues/jobs/messages")).bearer_auth("limited"), "rate-limited"),
        (http.put(url("/streams/log")).bearer_auth("limited"), "RATE_LIMITED"),
        (sqs, "com.amazonaws.sqs#RequestThrottled"),
    ] {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()["retry-after"], "1");
        let body = response.text().await.unwrap();
        assert!(body.contains(expected), "{body}");
    }
    let queue = http.get(url("/v1/queues/jobs")).bearer_auth("free").send().await.unwrap();
    assert_eq!(queue.json::<Value>().await.unwrap()["stats"]["sent"], 0);
    broker.stop().await;
}

struct KafkaConnection(TcpStream);

impl KafkaConnection {
    async fn open(broker: &Running<Config>, token: &str) -> Self {
        let address = broker.context.listeners().addresses("kafka.listen")[0];
        let mut connection = Self(TcpStream::connect(address).await.unwrap());
        connection.send(SASL_HANDSHAKE, 1, b"\0\x05PLAIN").await;
        assert_eq!(connection.receive().await[..2], [0, 0]);
        let login = format!("\0user\0{token}");
        let body = [&(login.len() as u32).to_be_bytes()[..], login.as_bytes()].concat();
        connection.send(SASL_AUTHENTICATE, 0, &body).await;
        assert_eq!(connection.receive().await[..2], [0, 0]);
        connection
    }

    async fn send(&mut self, key: i16, version: i16, body: &[u8]) {
        // The correlation ID is 0, and the client ID is empty.
        let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 6], body].concat();
        self.0.write_u32(frame.len() as u32).await.unwrap();
        self.0.write_all(&frame).await.unwrap();
    }

    /// Returns a response without its correlation ID.
    async fn receive(&mut self) -> Vec<u8> {
        let mut frame = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        frame.split_off(4)
    }

    /// Fetches no partitions, without waiting.
    async fn send_fetch(&mut self) {
        self.send(FETCH, 4, &[0; 21]).await;
    }

    /// Reads a response that starts with `throttle_time_ms`.
    async fn throttle_time_ms(&mut self) -> i32 {
        i32::from_be_bytes(*self.receive().await.first_chunk().unwrap())
    }
}

#[tokio::test]
async fn kafka_connection_reports_debt_and_is_muted_until_limit_is_lifted() {
    let (broker, dir) = start("bytes_per_second = 1").await;
    let mut first = KafkaConnection::open(&broker, "limited").await;
    first.send_fetch().await;
    // The request has 31 bytes, the response 16, and the burst is 1.
    let throttle_time_ms = first.throttle_time_ms().await;
    assert!((1..=46_001).contains(&throttle_time_ms), "{throttle_time_ms}");
    first.send_fetch().await;

    // Group requests do not wait for the byte rate, but a fetch on a new connection does.
    let mut second = KafkaConnection::open(&broker, "limited").await;
    second.send(LIST_GROUPS, 1, &[]).await;
    assert_eq!(second.throttle_time_ms().await, 0);
    second.send_fetch().await;
    eventually("the second connection is muted", async || {
        let metrics = broker.context.metrics.encode(telemetry::metrics::Format::OpenMetrics);
        metrics.contains(r#"client="limited",limit="bytes",action="delayed"} 2"#).then_some(())
    })
    .await;
    let mut other = KafkaConnection::open(&broker, "free").await;
    other.send_fetch().await;
    assert_eq!(other.throttle_time_ms().await, 0);
    for KafkaConnection(muted) in [&first, &second] {
        let error = muted.try_read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    }

    write_tokens(&dir, "");
    assert_eq!(first.throttle_time_ms().await, 0);
    assert_eq!(second.throttle_time_ms().await, 0);
    broker.stop().await;
}
