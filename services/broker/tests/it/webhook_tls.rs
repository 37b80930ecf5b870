//! Webhooks over TLS: the broker delivers only to endpoints with a valid certificate.

use api::broker::PUSH_TEST;
use broker::Config;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem};
use crate::webhook_receiver::{Action, Certificate, Endpoint, OK};

const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// Starts a broker that pushes to `url`, with `trusted` as an additional CA.
async fn start_with_webhook(trusted: Option<&Certificate>, url: &str) -> Broker {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    if let Some(certificate) = trusted {
        let file = dir.path().join("ca.pem");
        std::fs::write(&file, &certificate.pem).unwrap();
        config.broker.webhooks.ca_file = file.to_str().unwrap().to_owned();
    }
    let broker = Broker::start_with(config).await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/topics/t", json!({})).await;
    let push = json!({ "url": url, "secret": SECRET });
    broker
        .put(SUBSCRIPTION, json!({ "push": push, "max_deliveries": 2, "dead_letter": "dead" }))
        .await;
    broker
}

async fn publish(broker: &Broker, body: &str) {
    assert_eq!(broker.post_raw("/v1/topics/t/messages", &[], body).await.status(), 201);
}

#[tokio::test]
async fn trusted_endpoint_is_called_and_redirects_are_not_followed() {
    let other = Endpoint::start(&[], OK).await;
    let certificate = Certificate::of("127.0.0.1");
    let redirect = format!("302 Found\r\nlocation: {}\r\n", other.url);
    let endpoint = Endpoint::start_tls(&[Action::Respond(redirect.leak())], OK, &certificate).await;
    assert!(endpoint.url.starts_with("https://"));
    let broker = start_with_webhook(Some(&certificate), &endpoint.url).await;
    publish(&broker, "x").await;
    let calls = endpoint.calls(2).await;
    assert!(calls.iter().all(|call| call.text() == "x" && call.is_signed(SECRET)), "{calls:?}");
    broker.until(SUBSCRIPTION, |view| view["stats"]["acked"] == 1).await;
    broker.until(SUBSCRIPTION, |view| view["push_failing"].is_null()).await;
    assert_eq!(other.count(), 0);
    broker.stop().await;
}

/// Checks that the broker sends nothing, dead-letters nothing, and reports the cause and the remedy
/// on the subscription.
async fn assert_handshake_fails(trusted: Option<&Certificate>, endpoint: &Endpoint, cause: &str) {
    let broker = start_with_webhook(trusted, &endpoint.url).await;
    publish(&broker, "x").await;
    let view =
        broker.until(SUBSCRIPTION, |view| view["push_failing"]["next_try"].is_string()).await;
    let failing = &view["push_failing"];
    let reason = failing["reason"].as_str().unwrap();
    assert!(reason.contains(cause) && reason.contains("broker.webhooks.ca_file"), "{reason}");
    assert!(failing["since"].is_string(), "{failing}");
    let path = PUSH_TEST.replace("{topic}", "t").replace("{name}", "s");
    let tested = broker.post(&path, json!({})).await;
    assert_eq!((&tested["delivered"], &tested["status"]), (&json!(false), &Value::Null));
    // More attempts than `max_deliveries`.
    broker.until(SUBSCRIPTION, |view| view["stats"]["redelivered"].as_u64().unwrap() > 3).await;
    let stats = broker.get(SUBSCRIPTION).await["stats"].clone();
    assert_eq!((&stats["lag"], &stats["dead_lettered"]), (&json!(1), &json!(0)), "{stats}");
    assert_eq!(endpoint.count(), 0);
    broker.stop().await;
}

#[tokio::test]
async fn untrusted_certificate_blocks_delivery() {
    let certificate = Certificate::of("127.0.0.1");
    let endpoint = Endpoint::start_tls(&[], OK, &certificate).await;
    assert_handshake_fails(None, &endpoint, "UnknownIssuer").await;
}

#[tokio::test]
async fn certificate_for_other_host_blocks_delivery() {
    let certificate = Certificate::of("localhost");
    let endpoint = Endpoint::start_tls(&[], OK, &certificate).await;
    assert_handshake_fails(Some(&certificate), &endpoint, "not valid for name").await;
    // Delivery works under the name in the certificate.
    let url = endpoint.url.replace("127.0.0.1", "localhost");
    let broker = start_with_webhook(Some(&certificate), &url).await;
    publish(&broker, "x").await;
    assert_eq!(endpoint.calls(1).await[0].text(), "x");
    broker.stop().await;
}

#[tokio::test]
async fn private_https_addresses_are_rejected() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for url in ["https://10.1.2.3/", "https://192.0.2.1/", "https://[fd00::1]/"] {
        let request =
            broker.request(Method::PUT, SUBSCRIPTION).json(&json!({ "push": { "url": url } }));
        problem(request.send().await.unwrap(), 400).await;
    }
    broker.stop().await;
}
