//! Forwarding to other datacenters.

use coordinator::Config;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde_json::json;

use super::dns::data;
use super::{Consul, each, index, tokens};

/// Starts `dc1`. The first URL of `dc2` is one on which nothing listens.
async fn local_of(remote: &Consul) -> Consul {
    let urls = [format!("http://{}", testkit::reserved_address()), remote.url("")];
    let settings =
        json!({"datacenters": {"dc2": urls, "dc3": [remote.url("")]}, "dns_token": "reader"});
    Consul::start_with(Config::default(), settings).await
}

#[tokio::test]
async fn writes_and_blocking_queries_reach_other_datacenter() {
    let remote = Consul::start_with(Config::default(), json!({"datacenter": "dc2"})).await;
    let local = local_of(&remote).await;
    assert_eq!(local.get("catalog/datacenters").await.json(), json!(["dc1", "dc2", "dc3"]));
    assert_eq!(local.put("kv/a%20b?dc=DC2", "1").await, "true");
    assert_eq!(
        (local.get("kv/a%20b").await.status, remote.get("kv/a%20b?raw").await.text()),
        (404, "1")
    );

    let path = format!("kv/a%20b?raw&dc=dc2&index={}", index(&remote.get("kv/a%20b").await));
    let write = async {
        remote.until_blocked(1).await;
        remote.put("kv/a%20b", "2").await;
    };
    let (changed, ()) = tokio::join!(local.get(&path), write);
    assert_eq!((changed.text(), index(&changed)), ("2", 3));
    let absent = local.get("kv/none?dc=dc2").await;
    assert_eq!((absent.status, index(&absent)), (404, 1));

    local.put("catalog/register", json!({"Datacenter": "dc2", "Node": "n", "Address": "h"})).await;
    assert_eq!(each(&remote.get("catalog/nodes").await.json(), "/Node"), ["n", "quartet"]);
    local.put("agent/service/register?dc=dc2", json!({"Name": "web"})).await;
    assert_eq!(local.get("catalog/service/web").await.json()[0]["Datacenter"], "dc1");
}

#[tokio::test]
async fn other_datacenter_checks_token_of_client_or_dns() {
    let (remote, _file) = tokens::start(json!({"datacenter": "dc2"})).await;
    let local = local_of(&remote).await;
    remote
        .put(
            "agent/service/register?token=writer",
            json!({"Name": "web", "Address": "127.0.2.1", "Port": 80}),
        )
        .await;
    assert_eq!(local.get("health/service/web?dc=dc2").await.status, 403);
    assert_eq!(local.get("health/service/web?dc=dc2&token=reader").await.status, 200);
    let srv = local.udp("web.service.dc2.consul.", RecordType::SRV, None).await;
    assert_eq!(data(&srv.answers), ["1 1 80 7f000201.addr.dc2.consul."]);
    assert_eq!(
        data(&local.udp("quartet.node.dc2.consul.", RecordType::A, None).await.answers),
        ["127.0.0.1"]
    );
}

#[tokio::test]
async fn wrong_or_stopped_datacenter_is_reported() {
    let remote = Consul::start_with(Config::default(), json!({"datacenter": "dc2"})).await;
    let local = local_of(&remote).await;
    let wrong = local.call("PUT kv/a?dc=dc3", "1").await;
    assert!(wrong.status == 500 && wrong.text().ends_with("leads to dc2"), "{}", wrong.text());
    assert_eq!(remote.get("kv/a").await.status, 404);
    let stopped = Consul::start_with(
        Config::default(),
        json!({"datacenters": {"dc2": [testkit::reserved_address()]}}),
    )
    .await;
    let response = stopped.get("kv/a?dc=dc2").await;
    assert!(response.status == 500 && response.text().starts_with("No path to datacenter"));
    let lookup = stopped.udp("web.service.dc2.consul.", RecordType::A, None).await;
    assert_eq!(lookup.metadata.response_code, ResponseCode::ServFail);
}
