//! Active health checks, availability records and access log sampling.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use api::gateway::{AvailabilityList, AvailabilityView, EndpointHealth};
use chassis::testing::Running;
use gateway::Config;
use testkit::eventually;

use crate::support::{Backend, Reply, access_log, gateway_with, http, upstream};

async fn availability(gateway: &Running<Config>) -> Option<AvailabilityView> {
    let response = http().get(format!("{}/v1/availability", gateway.url)).send().await.unwrap();
    let list: AvailabilityList = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    list.services.into_iter().find(|service| service.service == "broker")
}

#[tokio::test]
async fn endpoint_failing_health_check_is_ejected_until_it_recovers() {
    let is_healthy = Arc::new(AtomicBool::new(false));
    let health = Arc::clone(&is_healthy);
    let one = Backend::start(move |received| {
        if received.request_line().contains("/healthz") && !health.load(SeqCst) {
            Reply::status("503 Service Unavailable", "")
        } else {
            Reply::ok("one")
        }
    })
    .await;
    let two = Backend::always("two").await;
    let gateway = gateway_with(&[&one, &two], |config| {
        let broker = config.upstreams.get_mut("broker").expect("the upstream is configured");
        broker.health_path = "/healthz".into();
    })
    .await;
    let ejected = async || {
        let endpoints = upstream(&gateway, "broker").await.endpoints;
        endpoints.into_iter().find(|endpoint| endpoint.health == EndpointHealth::Ejected)
    };
    let found = eventually("the health check fails", ejected).await;
    assert_eq!(found.endpoint, one.url);
    assert_eq!(
        found.last_failure.as_deref(),
        Some("health check GET /healthz returned 503 Service Unavailable")
    );
    for _ in 0..10 {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "two");
    }
    is_healthy.store(true, SeqCst);
    eventually("the endpoint is healthy again", async || ejected().await.is_none().then_some(()))
        .await;
}

#[tokio::test]
async fn outages_are_recorded_and_survive_restart() {
    let directory = tempfile::tempdir().unwrap();
    let backend = Backend::always("").await;
    let address = backend.address;
    let in_directory = |config: &mut Config| config.base.data_dir = directory.path().to_owned();
    let gateway = gateway_with(&[&backend], in_directory).await;
    let until = async |gateway: &Running<Config>, available| {
        eventually("the availability record is updated", async || {
            // Without health checks, only a request reveals an outage.
            let _ = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
            availability(gateway).await.filter(|service| service.available == available)
        })
        .await
    };
    assert_eq!(until(&gateway, true).await.outages, 0);
    drop(backend);
    let down = until(&gateway, false).await;
    assert_eq!((down.outages, &down.last_outages[0].until), (1, &None));
    let backend = Backend::restart_at(address, |_| Reply::ok("")).await;
    let up = until(&gateway, true).await;
    assert!(up.last_outages[0].until.is_some(), "{up:?}");
    gateway.stop().await;
    let gateway = gateway_with(&[&backend], in_directory).await;
    let restored = availability(&gateway).await.unwrap();
    assert_eq!((restored.outages, &restored.last_outages), (1, &up.last_outages));
}

#[tokio::test]
async fn access_log_always_records_failures_despite_sampling() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("access.log");
    let backend = Backend::start(|received| match received.request_line().contains("/bad") {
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
    let lines = eventually("the failures are logged", async || {
        let lines = access_log(&file);
        (lines.len() >= 2).then_some(lines)
    })
    .await;
    let field = |line: usize, name: &str| lines[line][name].as_str().map(str::to_owned);
    assert_eq!(
        (field(0, "path").as_deref(), &lines[0]["status"]),
        (Some("/broker/bad"), &500.into())
    );
    assert_eq!(field(0, "endpoint").unwrap(), backend.address.to_string());
    assert_eq!(
        (field(0, "service").as_deref(), field(0, "method").as_deref()),
        (Some("broker"), Some("GET"))
    );
    assert_eq!(
        (field(1, "code").as_deref(), &lines[1]["status"]),
        (Some("no-endpoint"), &503.into())
    );
}
