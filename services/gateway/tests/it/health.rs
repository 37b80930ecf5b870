//! What the gateway finds out about endpoints by itself, and remembers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use api::gateway::{AvailabilityList, AvailabilityView, EndpointHealth};
use chassis::testing::Running;
use gateway::Config;
use testkit::eventually;

use crate::support::{Backend, Reply, gateway_with, http, upstream};

async fn availability(gateway: &Running<Config>) -> Option<AvailabilityView> {
    let answer = http().get(format!("{}/v1/availability", gateway.url)).send().await.unwrap();
    let list: AvailabilityList = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
    list.services.into_iter().find(|service| service.service == "broker")
}

#[tokio::test]
async fn who_says_that_it_is_unwell_is_left_alone_until_it_is_well() {
    let is_well = Arc::new(AtomicBool::new(false));
    let says = Arc::clone(&is_well);
    let one = Backend::start(move |seen| {
        match seen.request_line().contains("/healthz") && !says.load(SeqCst) {
            true => Reply::status("503 Service Unavailable", ""),
            false => Reply::ok("one"),
        }
    })
    .await;
    let two = Backend::always("two").await;
    let gateway = gateway_with(&[&one, &two], |config| {
        let broker = config.upstreams.get_mut("broker").expect("it is there");
        broker.health_path = "/healthz".into();
    })
    .await;
    let unwell = async || {
        let endpoints = upstream(&gateway, "broker").await.endpoints;
        endpoints.into_iter().find(|endpoint| endpoint.health == EndpointHealth::Ejected)
    };
    let found = eventually("it is found out", unwell).await;
    assert_eq!(found.endpoint, one.url);
    assert_eq!(
        found.last_failure.as_deref(),
        Some("health check GET /healthz returned 503 Service Unavailable")
    );
    for _ in 0..10 {
        let answer = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(answer.text().await.unwrap(), "two");
    }
    is_well.store(true, SeqCst);
    eventually("it is well again", async || unwell().await.is_none().then_some(())).await;
}

#[tokio::test]
async fn outages_are_recorded_and_outlive_the_gateway() {
    let directory = tempfile::tempdir().unwrap();
    let backend = Backend::always("").await;
    let address = backend.address;
    let in_directory = |config: &mut Config| config.base.data_dir = directory.path().to_owned();
    let gateway = gateway_with(&[&backend], in_directory).await;
    let until = async |gateway: &Running<Config>, available| {
        eventually("the record says so", async || {
            // Only who is called is missed.
            let _ = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
            availability(gateway).await.filter(|service| service.available == available)
        })
        .await
    };
    assert_eq!(until(&gateway, true).await.outages, 0);
    drop(backend);
    let down = until(&gateway, false).await;
    assert_eq!((down.outages, &down.last_outages[0].until), (1, &None));
    let backend = Backend::again(address, |_| Reply::ok("")).await;
    let up = until(&gateway, true).await;
    assert!(up.last_outages[0].until.is_some(), "{up:?}");
    gateway.stop().await;
    let gateway = gateway_with(&[&backend], in_directory).await;
    let known = availability(&gateway).await.unwrap();
    assert_eq!((known.outages, &known.last_outages), (1, &up.last_outages));
}

#[tokio::test]
async fn requests_are_written_down_and_failures_always() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("access.log");
    let backend = Backend::start(|seen| match seen.request_line().contains("/bad") {
        true => Reply::status("500 Internal Server Error", ""),
        false => Reply::ok(""),
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| {
        config.access_log.file = file.to_str().expect("a plain path").to_owned();
        config.access_log.sample_ratio = 0.0;
    })
    .await;
    for path in ["/broker/good", "/broker/bad?secret=1", "/nowhere", "/replica/x"] {
        http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    }
    let lines = eventually("they are written", async || {
        let text = std::fs::read_to_string(&file).unwrap();
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        (lines.len() >= 2).then_some(lines)
    })
    .await;
    let said = |line: usize, name: &str| lines[line][name].as_str().map(str::to_owned);
    assert_eq!(
        (said(0, "path").as_deref(), &lines[0]["status"]),
        (Some("/broker/bad"), &500.into())
    );
    assert_eq!(said(0, "endpoint").unwrap(), backend.address.to_string());
    assert_eq!(
        (said(0, "service").as_deref(), said(0, "method").as_deref()),
        (Some("broker"), Some("GET"))
    );
    assert_eq!(
        (said(1, "code").as_deref(), &lines[1]["status"]),
        (Some("no-endpoint"), &503.into())
    );
}
