//! Replays traffic captured from real etcd servers. Responses must match etcd 3.5.1 byte for byte,
//! and etcd 3.4.23 as far as its clients depend on it.
//!
//! `fixtures/etcd-*.jsonl` hold the requests in the order in which they were sent to an empty
//! store. This file lists each permitted difference with its reason.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::server::{Response, Server};
use crate::stream::StreamReader;

#[derive(Deserialize)]
struct Capture {
    n: u32,
    method: String,
    path: String,
    request: Option<String>,
    status: u16,
    response: String,
    content_type: Option<String>,
    #[serde(default)]
    left_open: bool,
    /// The token that the only user had when the capture was made.
    authorization: Option<String>,
}

/// The way to compare the coordinator's response with the captured one.
enum Rule {
    /// Identical bytes, after substituting the coordinator's ids.
    Same,
    /// Same status and error code, if any. The texts of parse errors and of 404 differ.
    StatusAndCode,
    /// Same fields. Sizes, names, indexes and addresses differ.
    Fields,
    /// Same values as etcd 3.4, in any order. Fields that etcd added later are allowed, and a
    /// failed precondition is now 400 instead of 412.
    Older,
    /// The request is not sent, for the given reason.
    Skip(&'static str),
    /// etcd generated this lease id. The test grants the lease first and names it in the request.
    OnLease(i64),
}

fn rule(capture: &Capture) -> Rule {
    match capture.n {
        4 => Rule::Skip("we have /livez"),
        64 => Rule::Skip("we have hashkv, as 3.6 does"),
        18 | 19 | 87 | 89 | 92 => Rule::StatusAndCode,
        // Capture 1 contains the server's version and node name.
        1 | 52 | 56 | 63 => Rule::Fields,
        53..=55 => Rule::Skip("membership of one node"),
        // The lock and election keys end in these lease ids.
        75 => Rule::OnLease(0x7d7b_a206_09a5_7638),
        77 => Rule::OnLease(0x7d7b_a206_09a5_763c),
        _ => Rule::Same,
    }
}

/// Returns the rule for a capture of etcd 3.4. The coordinator follows 3.5 where they differ.
fn older_rule(capture: &Capture) -> Rule {
    match capture.n {
        67 => Rule::Skip("3.4 has no /v3/auth/status"),
        75 => Rule::OnLease(0x7d7b_a206_088a_ca37),
        77 => Rule::OnLease(0x7d7b_a206_088a_ca3b),
        _ => match rule(capture) {
            Rule::Same if !capture.left_open => Rule::Older,
            rule => rule,
        },
    }
}

#[tokio::test]
async fn responses_match_etcd_3_5_captures() {
    replay(include_str!("../fixtures/etcd-3.5.1.jsonl"), rule).await;
}

#[tokio::test]
async fn response_values_match_etcd_3_4_captures() {
    replay(include_str!("../fixtures/etcd-3.4.23.jsonl"), older_rule).await;
}

async fn replay(captures: &str, rule: impl Fn(&Capture) -> Rule) {
    let server = Server::start().await;
    let ours = Ids::of(&server).await;
    for line in captures.lines() {
        let capture: Capture = serde_json::from_str(line).unwrap();
        match capture.n {
            // In the capture, time passed before the keepalives and again before the TTL query.
            42 => server.clock.advance(Duration::from_millis(100)),
            46 => server.clock.advance(Duration::from_millis(500)),
            _ => {}
        }
        match rule(&capture) {
            Rule::Skip(_reason) => {}
            Rule::OnLease(id) => {
                server.post("/v3/lease/grant", json!({ "TTL": 60, "ID": id })).await;
                let body = capture.request.as_deref().unwrap();
                let mut request: Value = serde_json::from_str(body).unwrap();
                request["lease"] = json!(id);
                let response = server.post(&capture.path, request).await;
                compare(&response, &capture, &Rule::Same, &ours);
            }
            Rule::Same if capture.left_open => compare_stream(&server, &capture, &ours).await,
            rule => compare(&send(&server, &capture).await, &capture, &rule, &ours),
        }
    }
}

/// Covers users, roles and permissions, on a fresh server.
#[tokio::test]
async fn auth_responses_match_etcd_3_5_captures() {
    let server = Server::start().await;
    let ours = Ids::of(&server).await;
    let mut token = String::new();
    for line in include_str!("../fixtures/etcd-3.5.1-auth.jsonl").lines() {
        let capture: Capture = serde_json::from_str(line).unwrap();
        let body = capture.request.clone().unwrap_or_default();
        let mut request = server.request(&capture.method, &capture.path).body(body);
        if let Some(theirs) = &capture.authorization {
            let sent = if theirs.starts_with("bogus") { theirs } else { &token };
            request = request.header("authorization", sent);
        }
        // 14: the token; 22 and 23: names, addresses, sizes.
        match capture.n {
            18 | 19 => {
                let mut lines = StreamReader::open(request).await;
                let expected = ours.substitute(capture.response.trim_end());
                assert_eq!(lines.next().await, expected, "{}", capture.n);
            }
            // Unlike etcd 3.5, etcd 3.7 grants and renews no lease for an anonymous client.
            20 | 21 => {
                let authenticated = request.try_clone().unwrap().header("authorization", &token);
                assert_eq!(server.send(request).await.status, 400);
                compare(&server.send(authenticated).await, &capture, &Rule::Fields, &ours);
            }
            14 | 22 | 23 => {
                let response = server.send(request).await;
                compare(&response, &capture, &Rule::Fields, &ours);
                if capture.n == 14 {
                    token = response.json()["token"].as_str().unwrap().to_owned();
                }
            }
            _ => compare(&server.send(request).await, &capture, &Rule::Same, &ours),
        }
    }
}

async fn send(server: &Server, capture: &Capture) -> Response {
    let mut body = capture.request.clone().unwrap_or_default();
    // Request the lease id that etcd generated.
    if capture.path == "/v3/lease/grant" && !body.contains("ID") && capture.status == 200 {
        let response: Value = serde_json::from_str(&capture.response).unwrap();
        let mut request: Value = serde_json::from_str(&body).unwrap();
        request["ID"] = response["ID"].clone();
        body = request.to_string();
    }
    server.call(&capture.method, &capture.path, body).await
}

#[track_caller]
fn compare(response: &Response, capture: &Capture, rule: &Rule, ours: &Ids) {
    let Capture { n, path, .. } = capture;
    let status = match (rule, capture.status) {
        // Every captured 500 is a client error, for which the coordinator returns 400.
        (Rule::Older, 412) | (_, 500) => 400,
        (_, status) => status,
    };
    assert_eq!(response.status, status, "{n} {path}: {}", response.text());
    match rule {
        Rule::Same => {
            assert_eq!(response.text(), ours.substitute(&capture.response), "{n} {path}");
            if let Some(content_type) = &capture.content_type {
                assert_eq!(response.header("content-type"), content_type, "{n} {path}");
            }
        }
        Rule::StatusAndCode => {
            let code = |text: &str| serde_json::from_str::<Value>(text).ok()?["code"].as_u64();
            if let Some(expected) = code(&capture.response) {
                assert_eq!(code(response.text()), Some(expected), "{n} {path}");
            }
        }
        Rule::Fields => {
            let expected: Value = serde_json::from_str(&capture.response).unwrap();
            assert_has_fields(&response.json(), &expected, &format!("{n} {path}"));
        }
        Rule::Older => {
            let expected = ours.substitute(capture.response.trim_end());
            match (serde_json::from_str(&expected), serde_json::from_str(response.text())) {
                (Ok(expected), Ok(ours)) => {
                    assert_has_values(&ours, &expected, &format!("{n} {path}"))
                }
                _ => assert_eq!(response.text().trim_end(), expected, "{n} {path}"),
            }
        }
        Rule::Skip(_) | Rule::OnLease(_) => unreachable!("these are not compared"),
    }
}

/// Asserts that `ours` has every field of `expected`, with the same type.
#[track_caller]
fn assert_has_fields(ours: &Value, expected: &Value, at: &str) {
    match expected {
        Value::Object(fields) => {
            for (name, value) in fields {
                let field = ours.get(name).unwrap_or_else(|| panic!("{at}: no {name} in {ours}"));
                assert_has_fields(field, value, &format!("{at}.{name}"));
            }
        }
        Value::Array(items) => {
            for (at_item, item) in items.iter().enumerate() {
                assert_has_fields(&ours[at_item], item, at);
            }
        }
        Value::String(_) => assert!(ours.is_string(), "{at}: {ours}"),
        Value::Number(_) => assert!(ours.is_number(), "{at}: {ours}"),
        Value::Bool(_) => assert!(ours.is_boolean(), "{at}: {ours}"),
        Value::Null => {}
    }
}

/// Asserts that `ours` has every field of `expected`, with the same value.
#[track_caller]
fn assert_has_values(ours: &Value, expected: &Value, at: &str) {
    match expected {
        Value::Object(fields) => {
            for (name, value) in fields {
                let field = ours.get(name).unwrap_or_else(|| panic!("{at}: no {name} in {ours}"));
                assert_has_values(field, value, &format!("{at}.{name}"));
            }
        }
        expected => assert_eq!(ours, expected, "{at}"),
    }
}

/// Compares the messages of a stream that the client left open.
async fn compare_stream(server: &Server, capture: &Capture, ours: &Ids) {
    let mut expected: Vec<String> = capture.response.lines().map(str::to_owned).collect();
    match capture.n {
        83 => {
            // The coordinator always sends the revision, because some clients crash without it.
            expected[1] = expected[1].replace(r#""raft_term""#, r#""revision":"10","raft_term""#);
        }
        // etcd sends progress before the events here (etcd bug 15220); the coordinator sends it
        // after them.
        85 => expected.swap(1, 2),
        _ => {}
    }
    let body = capture.request.clone().unwrap_or_default();
    let mut lines = StreamReader::open(server.request("POST", &capture.path).body(body)).await;
    for expected in expected {
        assert_eq!(lines.next().await, ours.substitute(&expected), "{}", capture.n);
    }
}

/// The ids that differ from server to server.
struct Ids {
    cluster: String,
    member: String,
    term: String,
}

impl Ids {
    async fn of(server: &Server) -> Self {
        let header =
            server.post("/v3/kv/range", json!({ "key": "AA==" })).await.json()["header"].take();
        let text = |name: &str| header[name].as_str().unwrap().to_owned();
        Self { cluster: text("cluster_id"), member: text("member_id"), term: text("raft_term") }
    }

    fn substitute(&self, response: &str) -> String {
        let term = format!(r#""raft_term":"{}""#, self.term);
        response
            .replace("12101053776118486841", &self.cluster)
            .replace("15985099378392235387", &self.member)
            .replace(r#""raft_term":"2""#, &term)
    }
}
