//! Every error response is a problem document with a trace ID.

use api::headers;
use api::problem::ProblemDetails;
use reqwest::{Client, RequestBuilder};

use crate::running;

/// Sends the request, checks that the response is a problem with `code`, and returns it.
#[track_caller]
fn check(request: RequestBuilder, code: &'static str) -> impl Future<Output = reqwest::Response> {
    let location = std::panic::Location::caller();
    async move {
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let text = response.text().await.unwrap();
        assert_eq!(headers["content-type"], headers::PROBLEM_JSON, "{location}: {text}");
        let details: ProblemDetails = serde_json::from_str(&text).unwrap();
        assert_eq!(details.code, code, "{location}: {text}");
        assert_eq!(details.status, status, "{location}: {text}");
        assert_eq!(details.kind, format!("urn:quartet:problem:{code}"), "{location}: {text}");
        assert!(!details.title.is_empty() && !details.detail.is_empty(), "{location}: {text}");
        let trace_id = details.trace_id.unwrap_or_default();
        assert_eq!(headers[headers::TRACE_ID], trace_id, "{location}: {text}");
        assert_eq!(headers[headers::NODE], "trial-1", "{location}");
        if matches!(status, 429 | 503) {
            assert!(headers.contains_key("retry-after"), "{location}");
        }
        let mut rebuilt = http::Response::builder().status(status).body(text).unwrap();
        *rebuilt.headers_mut() = headers;
        rebuilt.into()
    }
}

#[tokio::test]
async fn unknown_path_gets_404_and_unknown_method_gets_405_with_allow() {
    let server = running(|_| ()).await;
    let client = Client::new();
    let url = &server.url;
    check(client.get(format!("{url}/nowhere")), "not-found").await;
    let response = check(client.delete(format!("{url}/slow")), "method-not-allowed").await;
    let allow = response.headers()["allow"].to_str().unwrap();
    assert!(allow.contains("GET") && allow.contains("POST"), "{allow}");
    let detail = response.json::<ProblemDetails>().await.unwrap().detail;
    assert_eq!(detail, "DELETE is not allowed on this path; use GET, HEAD, POST");
}

#[tokio::test]
async fn malformed_input_gets_matching_problem_code() {
    let server = running(|_| ()).await;
    let client = Client::new();
    let url = &server.url;
    check(client.get(format!("{url}/items/seven")), "invalid-request").await;
    check(client.get(format!("{url}/items/%ff")), "invalid-request").await;
    check(client.get(format!("{url}/page")), "invalid-request").await;
    check(client.get(format!("{url}/page?limit=-1")), "invalid-request").await;
    let sum = || client.post(format!("{url}/sum"));
    check(sum().body("{\"terms\":[1,"), "invalid-json").await;
    check(sum().body(r#"{"terms":["one"]}"#), "invalid-json").await;
    check(sum(), "invalid-json").await;
    check(sum().body("[[1,2]]"), "invalid-json").await;
    check(sum().header("content-type", "text/plain").body("{}"), "unsupported-media-type").await;
    let response = sum().body(r#"{"terms":[1,2]}"#).send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "3");
}

#[tokio::test]
async fn oversized_body_is_rejected_with_or_without_content_length() {
    let server = running(|base| base.limits.max_body_bytes = 16).await;
    let client = Client::new();
    let url = format!("{}/echo", server.url);
    check(client.post(&url).body(vec![b'x'; 17]), "too-large").await;
    let chunks = ["0123456789"; 2].map(Ok::<_, std::io::Error>);
    let chunks = futures_util::stream::iter(chunks);
    check(client.post(&url).body(reqwest::Body::wrap_stream(chunks)), "too-large").await;
    let fits = client.post(&url).body(vec![b'x'; 16]).send().await.unwrap();
    assert_eq!(fits.status(), 200);
}

#[tokio::test]
async fn panic_fails_one_request_and_hides_its_message() {
    let server = running(|_| ()).await;
    let client = Client::new();
    let url = &server.url;
    let response = check(client.get(format!("{url}/panic")), "internal").await;
    assert!(!response.text().await.unwrap().contains("hunter2"));
    assert_eq!(client.get(format!("{url}/items/1")).send().await.unwrap().status(), 200);
}

#[tokio::test]
async fn timeout_is_deadline_exceeded_for_reads_and_indeterminate_for_writes() {
    let server = running(|_| ()).await;
    let client = Client::new();
    let url = format!("{}/slow", server.url);
    let limited = |request: RequestBuilder| request.header(headers::DEADLINE_MS, "30");
    check(limited(client.get(&url)), "deadline-exceeded").await;
    check(limited(client.post(&url)), "indeterminate").await;
    check(client.post(&url).header(headers::DEADLINE_MS, "0"), "deadline-exceeded").await;
    check(client.get(&url).header(headers::REQUEST_TIMEOUT, "20ms"), "deadline-exceeded").await;
    check(client.get(&url).header(headers::REQUEST_TIMEOUT, "soon"), "invalid-request").await;
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn overloaded_server_sheds_requests_but_stays_live() {
    let server = running(|base| base.limits.max_in_flight = 1).await;
    let client = Client::new();
    let url = server.url.clone();
    let mut slow = tokio::task::JoinSet::new();
    slow.spawn(client.get(format!("{url}/slow")).send());
    // Poll until the slow request has arrived and holds the permit.
    let full = async {
        while client.get(format!("{url}/items/1")).send().await.unwrap().status() != 503 {
            // It is itself rejected if it arrives while a poll holds the permit.
            if slow.try_join_next().is_some() {
                slow.spawn(client.get(format!("{url}/slow")).send());
            }
        }
    };
    let minute = std::time::Duration::from_secs(60);
    tokio::time::timeout(minute, full).await.expect("the slow request arrives");
    check(client.get(format!("{url}/items/1")), "overloaded").await;
    assert_eq!(client.get(format!("{url}/livez")).send().await.unwrap().status(), 200);
}
