//! `GET /health`, compatible with etcd's health endpoint.

use std::time::Duration;

use axum::extract::RawQuery;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use chassis::progress::Cause;

use super::cors;
use super::require_leader::EtcdClient;
use crate::error::Failure;
use crate::store::{AlarmKind, Snapshot};

/// Probes treat a missing response as a failure, and rarely wait longer than this.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Check health
///
/// Succeeds if a read completes within 2 seconds and no alarm is active, like etcd's `/health`.
#[utoipa::path(get, path = "/health", tag = "etcd",
    params(
        ("exclude" = Option<String>, Query,
            description = "Alarm to ignore: `NOSPACE` or `CORRUPT`."),
        ("serializable" = Option<bool>, Query,
            description = "Check only this node, without requiring a quorum. Default: false."),
    ),
    responses(
        (status = 200, body = String, content_type = "text/plain",
            description = "A JSON object in which `health` is the string `true`."),
        (status = 503, body = String, content_type = "text/plain",
            description = "`health` is `false`, and `reason` gives the cause."),
    ))]
pub(super) async fn health(EtcdClient(app): EtcdClient, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let local = has_param(&query, "serializable=true");
    // Liveness probes use the local check, and a restart does not help a stalled disk.
    let reason = match app.progress().stall() {
        Some(stall) if stall.cause == Cause::Disk && !local => stall.reason,
        _ => {
            let read = tokio::time::timeout(READ_TIMEOUT, app.read(local)).await;
            reason(&query, read.unwrap_or(Err(Failure::NoLeader)))
        }
    };
    let plain = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    if reason.is_empty() {
        return cors::open((plain, r#"{"health":"true","reason":""}"#).into_response());
    }
    let body = format!("{{\"health\":\"false\",\"reason\":{}}}\n", serde_json::json!(reason));
    cors::open((StatusCode::SERVICE_UNAVAILABLE, plain, body).into_response())
}

fn has_param(query: &str, pair: &str) -> bool {
    query.split('&').any(|param| param == pair)
}

/// Returns etcd's reason for a failed check, or an empty string if the node is healthy.
fn reason(query: &str, read: Result<Snapshot, Failure>) -> String {
    match read {
        Ok(store) if store.is_out_of_space() && !has_param(query, "exclude=NOSPACE") => {
            "ALARM NOSPACE".to_owned()
        }
        Ok(store)
            if store.has_alarm(AlarmKind::Corrupt) && !has_param(query, "exclude=CORRUPT") =>
        {
            "ALARM CORRUPT".to_owned()
        }
        Ok(_) => String::new(),
        Err(Failure::NoLeader) => "RAFT NO LEADER".to_owned(),
        Err(failure) => format!("RANGE ERROR:{failure}"),
    }
}

pub(super) async fn only_get() -> Response {
    let allow = [(header::ALLOW, "GET")];
    (StatusCode::METHOD_NOT_ALLOWED, allow, "Method Not Allowed\n").into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, Stamp, Store};

    #[test]
    fn reason_uses_etcd_texts() {
        let mut store = Store::default();
        assert_eq!(reason("", Ok(store.clone().into())), "");
        let member = 1;
        let kind = AlarmKind::Corrupt;
        let on = true;
        let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
        store.apply(stamp, Command::Alarm { member, kind, on });
        let store = Snapshot::from(store);
        assert_eq!(reason("", Ok(Snapshot::clone(&store))), "ALARM CORRUPT");
        assert_eq!(reason("exclude=NOSPACE&exclude=CORRUPT", Ok(store)), "");
        assert_eq!(reason("", Err(Failure::NoLeader)), "RAFT NO LEADER");
        assert!(reason("", Err(Failure::Overloaded)).starts_with("RANGE ERROR:"));
    }
}
