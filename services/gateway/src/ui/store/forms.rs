//! The forms that change a key, and their handlers.
//!
//! They use `POST /v1/batch`, which has the key in its body and makes a write conditional.
//!
//! **Invariant:** unless the user selects "Overwrite", saving a value keeps the key's TTL and content
//! type, and does not replace a collection.

use api::auth::Role;
use api::problem::Code;
use api::replica::{
    BATCH, BatchRequest, Compare, Condition, Consistency, Item, MAX_TTL_SECONDS, Operation,
};
use axum::response::Response;
use chassis::Caller;
use chassis::problem::Problem;
use http::Method;
use maud::{Html, html};
use serde_json::json;

use super::value::Value;
use super::{PATH, SERVICE, StoreKey, ttl_seconds};
use crate::ui::context::{PageContext, Payload};
use crate::ui::form::Form;
use crate::ui::notation::escaped;
use crate::ui::page::{FormOutcome, redirect_with_flash};

/// The content type of a key that a form creates.
const TEXT: &str = "text/plain; charset=utf-8";
/// Maximum size of a value that the page of its key can edit.
const MAX_EDITED_BYTES: usize = 256 << 10;

pub(super) fn set_form(database: u8) -> Html {
    html! {
        form method="post" action=(PATH) {
            input type="hidden" name="db" value=(database);
            label { "Key" input name="key" required autocomplete="off"; }
            label { "Value" textarea name="data" rows="3" {} }
            div.row {
                label { "TTL in seconds" input name="ttl" type="number" min="1" max=(MAX_TTL_SECONDS) placeholder="unchanged"; }
                label.check { input type="checkbox" name="overwrite" value="yes"; "Overwrite the type and TTL of an existing key" }
                button { "Save" }
            }
            p.quiet { "In a key, write " code { r"\n" } " for a line break, " code { r"\xff" } " for any byte, and " code { r"\\" } " for a backslash." }
        }
    }
}

pub(super) fn edit_form(key: &StoreKey, item: &Item, value: &[u8]) -> Html {
    // A browser would change a carriage return or a NUL.
    let is_editable = |text: &&str| text.len() <= MAX_EDITED_BYTES && !text.contains(['\r', '\0']);
    let Some(text) = str::from_utf8(value).ok().filter(is_editable) else {
        return html! { p.quiet { "A form cannot edit this value, because it is binary, is too large, or has carriage returns." } };
    };
    html! {
        form method="post" action=(PATH) {
            (key.hidden_fields())
            input type="hidden" name="version" value=(item.version);
            // A browser drops the first line break of the element.
            textarea name="data" rows="5" aria-label="Value" { "\n" (text) }
            div.row { button { "Save" } span.quiet { "The key keeps its TTL." } }
        }
    }
}

pub(super) fn ttl_form(key: &StoreKey) -> Html {
    html! {
        div.row {
            form.row method="post" action="/ui/store/ttl" {
                (key.hidden_fields())
                label { "TTL in seconds" input name="ttl" type="number" min="1" max=(MAX_TTL_SECONDS) required; }
                button { "Set TTL" }
            }
            form.row method="post" action="/ui/store/ttl" { (key.hidden_fields()) button { "Remove TTL" } }
        }
    }
}

/// Renders nothing if the caller may not delete the key.
pub(super) fn delete_form(caller: &Caller, key: &StoreKey) -> Html {
    if caller.may(Role::Write, key.stored()).is_err() {
        return Html::default();
    }
    html! {
        form.row.confirmed method="post" action="/ui/store/delete" {
            (key.hidden_fields())
            label.check { input type="checkbox" name="sure" value="yes" required aria-label={ "Confirm deletion of " (escaped(&key.name)) }; "Confirm" }
            button.danger { "Delete" }
        }
    }
}

/// The properties of a key that a put must repeat in order to keep them.
struct PutSettings {
    /// The state of the key from which the other fields were read.
    condition: Option<Condition>,
    content_type: Option<String>,
    ttl_seconds: Option<u64>,
}

impl PutSettings {
    fn of_new_key(condition: Option<Condition>) -> Self {
        Self { condition, content_type: Some(TEXT.to_owned()), ttl_seconds: None }
    }

    async fn read(context: &PageContext, key: &StoreKey) -> Result<Self, Problem> {
        let replica = context.reader(SERVICE).await?;
        let item = key.read(&replica, Consistency::Strong).await.map_err(|problem| {
            if problem.code() != Code::Forbidden {
                return problem;
            }
            let detail = format!(
                "{}. Without reading the key, the dashboard cannot keep its TTL; select \
                 \"Overwrite\" to save it anyway",
                problem.details().detail
            );
            Problem::new(Code::Forbidden, detail)
        })?;
        let Some(item) = item else { return Ok(Self::of_new_key(Some(Condition::Exists(false)))) };
        let value = Value::of(&item);
        if !matches!(value, Value::String(_)) {
            let size = value.size().map(|size| format!(" of {size}")).unwrap_or_default();
            let detail = format!(
                "key `{}` is a {}{size}, and was not changed; select \"Overwrite\" to replace it \
                 with a string",
                escaped(&key.name),
                value.type_name()
            );
            return Err(Problem::new(Code::Conflict, detail));
        }
        Ok(Self {
            condition: Some(Condition::Version(item.version)),
            ttl_seconds: ttl_seconds(&item, context.dashboard.clock.unix_ms()),
            content_type: item.content_type,
        })
    }
}

pub(in crate::ui) async fn put(context: PageContext, form: Form) -> Result<Response, Problem> {
    let key = StoreKey::of_form(&form)?;
    let requested_ttl = requested_ttl(&form)?;
    let settings = match form.get("overwrite") {
        "yes" => PutSettings::of_new_key(None),
        _ => PutSettings::read(&context, &key).await?,
    };
    // The form on the page of a key names the version that it has shown.
    let edited_version = form.get("version").parse().ok();
    if edited_version.is_some_and(|version| settings.condition != Some(Condition::Version(version)))
    {
        return Err(changed_meanwhile(&key));
    }
    let put = Operation::Put {
        key: key.url_encoded(),
        value: Some(form.text("data")),
        value_base64: None,
        content_type: settings.content_type,
        ttl_seconds: requested_ttl.or(settings.ttl_seconds),
    };
    write(&context, &key, settings.condition, put).await?;
    let next_page = if edited_version.is_some() { key.page() } else { key.database_page() };
    Ok(redirect_with_flash(&next_page, FormOutcome::Stored, 1))
}

pub(in crate::ui) async fn delete(context: PageContext, form: Form) -> Result<Response, Problem> {
    form.require_confirmation()?;
    let key = StoreKey::of_form(&form)?;
    write(&context, &key, None, Operation::Delete { key: key.url_encoded() }).await?;
    Ok(redirect_with_flash(&key.database_page(), FormOutcome::Deleted, 1))
}

/// Sets the TTL of a key, or removes it if the form has none.
pub(in crate::ui) async fn set_ttl(context: PageContext, form: Form) -> Result<Response, Problem> {
    let key = StoreKey::of_form(&form)?;
    let ttl = requested_ttl(&form)?;
    let encoded_key = key.url_encoded();
    let path = format!("/v1/ttl/{encoded_key}");
    // A replica cannot forward a path that ends with one of these keys to its primary.
    if encoded_key == "." || encoded_key == ".." {
        Box::pin(rewrite_with_ttl(&context, &key, ttl)).await?;
    } else if let Some(seconds) = ttl {
        let body = Payload::json(json!({ "ttl_seconds": seconds }).to_string());
        context.request(SERVICE, Method::POST, &path, body).await?;
    } else {
        context.request(SERVICE, Method::DELETE, &path, Payload::default()).await?;
    }
    Ok(redirect_with_flash(&key.page(), FormOutcome::Changed, 1))
}

/// Changes the TTL of a key by storing its current value again.
async fn rewrite_with_ttl(
    context: &PageContext,
    key: &StoreKey,
    ttl_seconds: Option<u64>,
) -> Result<(), Problem> {
    let replica = context.reader(SERVICE).await?;
    let Some(item) = key.read(&replica, Consistency::Strong).await? else {
        return Err(changed_meanwhile(key));
    };
    if matches!(Value::of(&item), Value::Paged(_) | Value::Omitted) {
        let name = escaped(&key.name);
        let detail =
            format!("the dashboard cannot change the TTL of `{name}`; use EXPIRE or PERSIST");
        return Err(Problem::new(Code::Conflict, detail));
    }
    let put = Operation::Put {
        key: key.url_encoded(),
        value: item.value,
        value_base64: item.value_base64,
        content_type: item.content_type,
        ttl_seconds,
    };
    write(context, key, Some(Condition::Version(item.version)), put).await
}

fn requested_ttl(form: &Form) -> Result<Option<u64>, Problem> {
    let text = form.get("ttl").trim();
    match text.parse() {
        Ok(seconds @ 1..=MAX_TTL_SECONDS) => Ok(Some(seconds)),
        _ if text.is_empty() => Ok(None),
        _ => {
            let detail = format!("the TTL must be 1 to {MAX_TTL_SECONDS} seconds");
            Err(Problem::new(Code::InvalidRequest, detail))
        }
    }
}

async fn write(
    context: &PageContext,
    key: &StoreKey,
    condition: Option<Condition>,
    operation: Operation,
) -> Result<(), Problem> {
    let compares = condition.map(|is| Compare { key: key.url_encoded(), is });
    let batch = BatchRequest { compares: Vec::from_iter(compares), operations: vec![operation] };
    let body = serde_json::to_vec(&batch).map_err(|error| Problem::internal(&error))?;
    match context.request(SERVICE, Method::POST, BATCH, Payload::json(body)).await {
        Ok(_) => Ok(()),
        Err(problem) if problem.code() == Code::PreconditionFailed => Err(changed_meanwhile(key)),
        Err(problem) => Err(problem),
    }
}

fn changed_meanwhile(key: &StoreKey) -> Problem {
    let detail = format!(
        "key `{}` has changed or expired since it was read, so nothing was saved; reload it and retry",
        escaped(&key.name)
    );
    Problem::new(Code::Conflict, detail)
}
