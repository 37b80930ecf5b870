//! Deletes a resource, after a page that names it and states the consequences.
//!
//! The confirmation has a page of its own, because the rows of a list move when it refreshes.
//!
//! **Invariant:** a user deletes only what the API would let the same token delete.

mod target;

use api::problem::Code;
use axum::response::Response;
use chassis::auth::AuditRecord;
use chassis::problem::Problem;
use http::{Method, Request, StatusCode, Uri};
use maud::html;
use serde_json::Value;

pub(super) use self::target::{Kind, Target};
use super::context::{PageContext, Payload};
use super::form::Form;
use super::format;
use super::page::{Flash, FormOutcome, redirect_with_flash, render_page};

const PATH: &str = "/ui/delete";

pub(super) async fn confirmation(
    context: PageContext,
    uri: Uri,
    flash: Flash,
) -> Result<Response, Problem> {
    let target = Target::of_query(&uri)?;
    target.authorize(&context.caller)?;
    let messages = stored_messages(&context, &target).await?;
    let main = html! {
        h1 { "Delete " span.typed { (target.description()) } "?" }
        p {
            @if let Some(count) = messages { strong { "It has " (format::counted(count, "message")) ". " } }
            (target.kind.consequence()) " You cannot undo this."
        }
        @if target.is_internal() { p.problem { "Quartet manages this key. Deleting it can disrupt a service." } }
        form.row.confirmed method="post" action=(target.url()) {
            button.danger name="sure" value="yes" { "Delete" }
            a href=(target.own_page()) { "Cancel" }
        }
    };
    Ok(render_page(&format!("Delete {}", target.kind.noun()), &flash, &main))
}

/// Returns the number of messages in a queue or a topic, if the broker can report it.
async fn stored_messages(context: &PageContext, target: &Target) -> Result<Option<u64>, Problem> {
    let field = match target.kind {
        Kind::Queue => "/stats/messages",
        Kind::Topic => "/messages",
        _ => return Ok(None),
    };
    match context.get::<Value>(target.kind.service(), &target.api_path()).await {
        Ok(resource) => Ok(resource.pointer(field).and_then(Value::as_u64)),
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Err(problem),
        // A queue or a topic that has lost its quorum can still be deleted.
        Err(_) => Ok(None),
    }
}

pub(super) async fn submit(
    context: PageContext,
    uri: Uri,
    form: Form,
) -> Result<Response, Problem> {
    let target = Target::of_query(&uri)?;
    target.authorize(&context.caller)?;
    form.require_confirmation()?;
    if let Kind::Route | Kind::Method = target.kind {
        let record = audit_record(&context, &target);
        let result = delete_definition(&context, &target).await;
        if let Some(record) = record {
            record.log(match &result {
                Ok(()) => StatusCode::NO_CONTENT,
                Err(problem) => StatusCode::from_u16(problem.details().status).unwrap_or_default(),
            });
        }
        result?;
    } else {
        let path = target.api_path();
        context.request(target.kind.service(), Method::DELETE, &path, Payload::default()).await?;
    }
    Ok(redirect_with_flash(&target.list_page(), FormOutcome::Removed, 1))
}

/// Starts the record that the gateway's API would write for the same deletion.
fn audit_record(context: &PageContext, target: &Target) -> Option<AuditRecord> {
    let request = Request::delete(target.api_path()).body(()).ok()?;
    Some(AuditRecord::new(context.caller.name()?, &request))
}

/// Deletes a route or a method, which the gateway stores with its own credentials.
async fn delete_definition(context: &PageContext, target: &Target) -> Result<(), Problem> {
    let data = &context.dashboard.data;
    let name = String::from_utf8_lossy(&target.name);
    let (existed, missing) = if target.kind == Kind::Method {
        (data.methods.delete(&name).await?, Code::MethodNotFound)
    } else if data.routes_file.borrow().routes.contains_key(&*name) {
        let detail =
            format!("route `{name}` is defined in this gateway's routes file; edit the file");
        return Err(Problem::new(Code::Conflict, detail));
    } else {
        (data.routes.delete(&name).await?, Code::RouteNotFound)
    };
    if existed {
        return Ok(());
    }
    Err(Problem::new(missing, format!("{} does not exist", target.description())))
}
