//! The live subjects of a real broker.

use std::time::Duration;

use api::problem::Code;
use client::broker::{Broker, LivePayload};

use super::with_timeout;
use crate::process::Service;

const WAIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn binary_request_is_answered_in_its_trace() {
    let service = Service::start("broker", &[]).await;
    let broker = Broker::new(service.client());
    let payload = LivePayload::new(Vec::from_iter(0..=255_u8)).header("Order-Id", "7");
    let error = broker.live_request("a.b", payload.clone(), WAIT).await.unwrap_err();
    assert_eq!(error.known_code(), Some(Code::ServiceNotFound));

    let mut requests = broker.live_subscribe("a.*", Some("workers")).await.unwrap();
    let respond = async {
        let request = with_timeout("a request", requests.next()).await.unwrap();
        let reply = broker.live_reply(&request, LivePayload::new(request.data.clone())).await;
        assert!(reply.unwrap().matched);
        request
    };
    let (reply, request) = tokio::join!(broker.live_request("a.b", payload.clone(), WAIT), respond);
    let reply = reply.unwrap();
    assert_eq!(request.headers["Order-Id"], ["7"]);
    assert_eq!(reply.data, payload.data);
    let trace_ids =
        [&request, &reply].map(|message| &message.header("traceparent").unwrap()[3..35]);
    assert_eq!(trace_ids[0], trace_ids[1]);

    let error = broker.live_reply(&reply, LivePayload::default()).await.unwrap_err();
    assert_eq!(error.known_code(), Some(Code::InvalidRequest));
}
