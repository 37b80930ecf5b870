//! `/v1/session`.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use axum::extract::Request;
use axum::response::Response;
use chassis::problem::Problem;
use serde::Serialize;
use serde_json::{Value, json};

use super::blocking::QueryResult;
use super::call::Call;
use super::error::{as_500, bad_request};
use super::fields::{Fields, read_json};
use super::known_fields;
use super::list::Document;
use super::shared_node::Target;
use crate::consul::{Consul, Scope, duration};
use crate::store::consul::{
    AGENT, Behavior, ConsulCommand, ConsulReply, SERF_HEALTH, Session, keys,
};

const MIN_TTL: Duration = Duration::from_secs(10);
const MAX_TTL: Duration = Duration::from_secs(86_400);
const DEFAULT_LOCK_DELAY: Duration = Duration::from_secs(15);
/// A `LockDelay` below this number counts in seconds, and any other in nanoseconds.
const MAX_LOCK_DELAY_SECONDS: u64 = 1000;
const MAX_CHECKS: usize = 64;

pub(super) async fn create(call: Call, request: Request) -> Result<Response, Problem> {
    // The client of a forwarded request is not on a host of this datacenter.
    let is_forwarded = request.headers().contains_key(api::headers::FORWARDED_BY);
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    known_fields::of_session(fields)?;
    let behavior = match fields.text("Behavior")?.as_str() {
        "" | "release" => Behavior::Release,
        "delete" => Behavior::Delete,
        other => {
            return Err(bad_request(format!(
                "Invalid Behavior setting '{other}'; use release or delete"
            )));
        }
    };
    let checks = fields.texts("Checks")?;
    // An empty `Checks` is how older clients ask for a session without checks.
    let wants_no_checks = checks.as_ref().is_some_and(Vec::is_empty);
    let node_checks = match fields.texts("NodeChecks")? {
        Some(listed) => listed,
        None if wants_no_checks => Vec::new(),
        None => vec![SERF_HEALTH.to_owned()],
    };
    let service_checks = fields.objects("ServiceChecks")?.into_iter().map(|check| check.text("ID"));
    let service_checks: Vec<String> = service_checks.collect::<Result<_, _>>()?;
    let checks = checks.unwrap_or_default();
    // A session belongs to the node of its checks.
    let first_check =
        checks.iter().chain(&node_checks).chain(&service_checks).find(|id| *id != SERF_HEALTH);
    let host = match first_check {
        _ if is_forwarded => None,
        Some(id) => call.host_of(Target::Check(id)).await?.definition(),
        None => call.host().await?.definition(),
    };
    let node = fields.text("Node")?;
    let ttl = fields.text("TTL")?;
    let host = host.filter(|host| node.is_empty() || node.eq_ignore_ascii_case(&host.name));
    let session = Session {
        id: uuid::Uuid::new_v4().to_string(),
        name: fields.text("Name")?,
        node: match &host {
            Some(host) => host.name.clone(),
            None if node.is_empty() => AGENT.to_owned(),
            None => call.agent().stored_name(&node),
        },
        behavior,
        lock_delay_ns: u64::try_from(lock_delay(fields)?.as_nanos()).unwrap_or(u64::MAX),
        ttl_ms: ttl_ms(&ttl)?,
        ttl,
        checks,
        node_checks,
        service_checks,
        ..Session::default()
    };
    if session.checks.len() + session.node_checks.len() + session.service_checks.len() > MAX_CHECKS
    {
        return Err(bad_request(format!("a session can depend on at most {MAX_CHECKS} checks")));
    }
    let response = call.json(&json!({"ID": session.id}));
    let command = match host {
        Some(host) => ConsulCommand::CreateHostSession(Box::new(session), Box::new(host)),
        None => ConsulCommand::CreateSession(Box::new(session)),
    };
    call.apply(command).await?;
    Ok(response)
}

fn lock_delay(fields: Fields<'_>) -> Result<Duration, Problem> {
    match fields.get("LockDelay").map(Value::as_u64) {
        None => Ok(DEFAULT_LOCK_DELAY),
        Some(Some(seconds)) if seconds < MAX_LOCK_DELAY_SECONDS => Ok(Duration::from_secs(seconds)),
        Some(_) => fields.duration("LockDelay"),
    }
}

fn ttl_ms(text: &str) -> Result<u64, Problem> {
    let invalid =
        || bad_request(format!("Session TTL '{text}' invalid: use a duration such as 30s"));
    let ttl =
        if text.is_empty() { Duration::ZERO } else { duration::parse(text).ok_or_else(invalid)? };
    if !ttl.is_zero() && !(MIN_TTL..=MAX_TTL).contains(&ttl) {
        // Patroni reads the minimum from this text.
        let text =
            format!("Invalid Session TTL '{}', must be between [10s=24h0m0s]", ttl.as_nanos());
        return Err(as_500(Code::InvalidRequest, text));
    }
    Ok(duration::millis(ttl))
}

pub(super) async fn renew(call: Call) -> Result<Response, Problem> {
    match call.apply(ConsulCommand::RenewSession { id: id(&call)? }).await? {
        ConsulReply::Session(session) => Ok(call.json(&[to_json(&call.consul, &session)])),
        reply => unreachable!("the reply does not match the command: {reply:?}"),
    }
}

pub(super) async fn destroy(call: Call) -> Result<Response, Problem> {
    call.apply(ConsulCommand::DestroySession { id: id(&call)? }).await?;
    Ok(call.json(&true))
}

pub(super) async fn info(call: Call) -> Result<Response, Problem> {
    call.params.reject_filter()?;
    let id = id(&call)?;
    let result = call.query(Scope::Session(id.clone())).await?;
    Ok(respond(&call, &result, result.store.mvcc.catalog().session(&id).into_iter()))
}

pub(super) async fn list(call: Call) -> Result<Response, Problem> {
    call.params.reject_filter()?;
    let result = call.query(Scope::Prefix(keys::SESSIONS.into())).await?;
    Ok(respond(&call, &result, result.store.mvcc.catalog().sessions()))
}

pub(super) async fn of_node(call: Call) -> Result<Response, Problem> {
    call.params.reject_filter()?;
    let node = call.agent().stored_name(&call.name("node name")?);
    let result = call.query(Scope::Prefix(keys::SESSIONS.into())).await?;
    let sessions = result.store.mvcc.catalog().sessions().filter(|session| session.node == node);
    Ok(respond(&call, &result, sessions))
}

fn id(call: &Call) -> Result<String, Problem> {
    Ok(call.name("session")?.to_ascii_lowercase())
}

fn respond<'a>(
    call: &Call,
    result: &QueryResult,
    sessions: impl Iterator<Item = &'a Arc<Session>>,
) -> Response {
    let sessions: Vec<_> = sessions.cloned().collect();
    let consul = Arc::clone(&call.consul);
    let document = Document::new(call)
        .array(sessions.into_iter().map(move |session| to_json(&consul, &session)));
    result.respond(document.into_response(call, result.store.revision()))
}

fn to_json(consul: &Consul, session: &Session) -> impl Serialize + use<> {
    let service_checks: Vec<_> =
        session.service_checks.iter().map(|id| json!({"ID": id, "Namespace": ""})).collect();
    let mut json = json!({
        "ID": session.id,
        "Name": session.name,
        "Node": if session.node == AGENT { &consul.agent.node_name } else { &session.node },
        "LockDelay": session.lock_delay_ns,
        "Behavior": session.behavior,
        "TTL": session.ttl,
        "NodeChecks": session.node_checks,
        "ServiceChecks": (!service_checks.is_empty()).then_some(service_checks),
        "CreateIndex": session.create_index,
        "ModifyIndex": session.create_index,
    });
    if !session.checks.is_empty() {
        json["Checks"] = json!(session.checks);
    }
    json
}
