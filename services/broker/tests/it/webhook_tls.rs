//! Webhooks on `https`: only who proves to be who was called gets anything.

use api::broker::PUSH_TEST;
use broker::Config;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem};
use crate::webhook_receiver::{Act, Certificate, Endpoint, OK};

const BASE: &str = "/v1/topics/t/subscriptions/s";
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// A broker that trusts this certificate too, and pushes there.
async fn pushing(trusted: Option<&Certificate>, url: &str) -> Broker {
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
    broker.put(BASE, json!({ "push": push, "max_deliveries": 2, "dead_letter": "dead" })).await;
    broker
}

async fn publish(broker: &Broker, body: &str) {
    assert_eq!(broker.raw("/v1/topics/t/messages", &[], body).await.status(), 201);
}

#[tokio::test]
async fn an_endpoint_of_a_named_authority_is_called_and_its_redirects_are_not_followed() {
    let other = Endpoint::start(&[], OK).await;
    let certificate = Certificate::of("127.0.0.1");
    let redirect = format!("302 Found\r\nlocation: {}\r\n", other.url);
    let endpoint = Endpoint::start_secure(&[Act::Answer(redirect.leak())], OK, &certificate).await;
    assert!(endpoint.url.starts_with("https://"));
    let broker = pushing(Some(&certificate), &endpoint.url).await;
    publish(&broker, "x").await;
    let calls = endpoint.calls(2).await;
    assert!(calls.iter().all(|call| call.text() == "x" && call.is_signed(SECRET)), "{calls:?}");
    broker.until(BASE, |seen| seen["stats"]["acked"] == 1).await;
    assert!(broker.get(BASE).await["push_failing"].is_null());
    assert_eq!(other.count(), 0);
    broker.stop().await;
}

/// Nothing is sent and nothing is used up; the subscription says why, and what to do.
async fn refused(trusted: Option<&Certificate>, endpoint: &Endpoint, why: &str) {
    let broker = pushing(trusted, &endpoint.url).await;
    publish(&broker, "x").await;
    broker.until(BASE, |seen| !seen["push_failing"].is_null()).await;
    let seen = broker.get(BASE).await;
    let failing = &seen["push_failing"];
    let reason = failing["reason"].as_str().unwrap();
    assert!(reason.contains(why) && reason.contains("broker.webhooks.ca_file"), "{reason}");
    assert!(failing["since"].is_string() && failing["next_try"].is_string(), "{failing}");
    let path = PUSH_TEST.replace("{topic}", "t").replace("{name}", "s");
    let tested = broker.post(&path, json!({})).await;
    assert_eq!((&tested["delivered"], &tested["status"]), (&json!(false), &Value::Null));
    // More often than it may be delivered.
    broker.until(BASE, |seen| seen["stats"]["redelivered"].as_u64().unwrap() > 3).await;
    let stats = broker.get(BASE).await["stats"].clone();
    assert_eq!((&stats["lag"], &stats["dead_lettered"]), (&json!(1), &json!(0)), "{stats}");
    assert_eq!(endpoint.count(), 0);
    broker.stop().await;
}

#[tokio::test]
async fn an_endpoint_that_nobody_vouches_for_gets_nothing() {
    let certificate = Certificate::of("127.0.0.1");
    let endpoint = Endpoint::start_secure(&[], OK, &certificate).await;
    refused(None, &endpoint, "UnknownIssuer").await;
}

#[tokio::test]
async fn an_endpoint_with_the_certificate_of_another_gets_nothing() {
    let certificate = Certificate::of("localhost");
    let endpoint = Endpoint::start_secure(&[], OK, &certificate).await;
    refused(Some(&certificate), &endpoint, "not valid for name").await;
    // Under its own name it is called.
    let url = endpoint.url.replace("127.0.0.1", "localhost");
    let broker = pushing(Some(&certificate), &url).await;
    publish(&broker, "x").await;
    assert_eq!(endpoint.calls(1).await[0].text(), "x");
    broker.stop().await;
}

#[tokio::test]
async fn addresses_within_the_site_are_refused_on_https_too() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for url in ["https://10.1.2.3/", "https://169.254.169.254/latest", "https://[fd00::1]/"] {
        let request = broker.request(Method::PUT, BASE).json(&json!({ "push": { "url": url } }));
        problem(request.send().await.unwrap(), 400).await;
    }
    broker.stop().await;
}
