//! The dashboard's pages of the replica's keys.

use serde_json::json;
use testkit::VirtualTime;

use crate::support::{Backend, Reply, gateway_with, http};

#[tokio::test]
async fn value_above_response_limit_leaves_its_key_listed_and_deletable() {
    let replica = Backend::start(|received| {
        if !received.request_line().contains("/v1/kv?") {
            return Reply::status("404 Not Found", "{}");
        }
        if !received.request_line().contains("keys_only=true") {
            return Reply::ok(&" ".repeat(33 << 20));
        }
        let page = json!({ "items": [{ "key": "video", "version": "1:1" }], "position": "1:1" });
        Reply::ok(&page.to_string())
    })
    .await;
    let gateway = gateway_with(&[&replica], |config| {
        let upstream = config.upstreams.remove("broker").unwrap();
        config.upstreams.insert("replica".to_owned(), upstream);
    })
    .await;
    for path in ["/ui/store", "/ui/store/key?key=video"] {
        let request = http().get(format!("{}{path}", gateway.url));
        let response = VirtualTime::frozen(request.send()).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        let html = response.text().await.unwrap();
        assert!(html.contains("video") && html.contains("too large"), "{html}");
        assert!(html.contains("/ui/store/delete"), "{html}");
    }
}
