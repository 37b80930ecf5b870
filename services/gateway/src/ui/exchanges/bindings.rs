//! The tables of bindings on the pages of exchanges and queues, and the forms that change them.

use api::problem::Code;
use axum::response::Response;
use chassis::Caller;
use chassis::extract::Path;
use chassis::problem::Problem;
use client::broker::{Binding, BindingSpec, DestinationType, Exchange, ExchangeType};
use erased::SortErased as _;
use http::Method;
use maud::{Html, html};
use serde_json::{Map, Value, json};

use super::{SERVICE, path_of};
use crate::rpc::template::encode;
use crate::ui::context::{PageContext, Payload, may_change_anything};
use crate::ui::form::Form;
use crate::ui::page::{FormOutcome, redirect_with_flash};
use crate::ui::pager::Pager;
use crate::ui::{format, notation, paths};

/// Renders the bindings whose source is one exchange.
pub(super) fn of_exchange(caller: &Caller, mut bindings: Vec<Binding>, pager: &Pager) -> Html {
    if bindings.is_empty() {
        return Html::default();
    }
    bindings.retain(|Binding { spec, .. }| {
        pager.matches(&spec.destination) || pager.matches(&spec.routing_key)
    });
    bindings.sort_erased_by(|a, b| format::natural_order(&a.spec.destination, &b.spec.destination));
    let (rows, links) = pager.select(&bindings);
    html! {
        @if rows.is_empty() { p.quiet { "No matching bindings." } } @else {
            table {
                thead { tr { th { "Destination" } th { "Routing key" } th { "Arguments" } @if may_change_anything(caller) { th { "Action" } } } }
                tbody {
                    @for binding in rows {
                        tr data-testid="binding" {
                            td.key { (destination(&binding.spec)) }
                            (selector_cells(&binding.spec))
                            @if may_change_anything(caller) {
                                td {
                                    form method="post" action={ (paths::exchange(&binding.source)) "/unbind" } {
                                        input type="hidden" name="id" value=(binding.id);
                                        button.danger { "Unbind" }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            (links)
        }
    }
}

/// Renders the bindings that lead to one queue.
pub(in crate::ui) fn of_queue(bindings: &[Binding], pager: &Pager) -> Html {
    let (rows, links) = pager.select(bindings);
    html! {
        table {
            thead { tr { th { "Exchange" } th { "Routing key" } th { "Arguments" } } }
            tbody {
                @for binding in rows {
                    tr data-testid="binding" { td.key { (super::link(&binding.source)) } (selector_cells(&binding.spec)) }
                }
            }
        }
        (links)
    }
}

fn destination(spec: &BindingSpec) -> Html {
    let page = match spec.destination_type {
        DestinationType::Queue => paths::queue(&spec.destination),
        DestinationType::Topic => paths::topic(&spec.destination),
        _ => paths::exchange(&spec.destination),
    };
    html! { span.quiet { (spec.destination_type) } " " a href=(page) { (notation::name(&spec.destination)) } }
}

fn selector_cells(spec: &BindingSpec) -> Html {
    let key = Some(&spec.routing_key).filter(|key| !key.is_empty());
    html! { td.label { (notation::optional_name(key)) } td { (arguments(&spec.arguments)) } }
}

/// Renders the arguments of a declaration or a binding, with their values as JSON.
pub(in crate::ui) fn arguments(arguments: &Map<String, Value>) -> Html {
    html! { @for (name, value) in arguments { span.attribute { (notation::name(name)) "=" (value) } " " } }
}

pub(super) fn form(exchange: &Exchange) -> Html {
    html! {
        form.row method="post" action={ (paths::exchange(&exchange.name)) "/bind" } {
            label {
                "To"
                select name="destination_type" { @for kind in ["queue", "topic", "exchange"] { option { (kind) } } }
            }
            label { "Destination" input name="destination" required autocomplete="off"; }
            @match exchange.spec.kind {
                ExchangeType::Fanout => {}
                ExchangeType::Headers => {
                    label { "Arguments (JSON)" input name="arguments" placeholder=r#"{"region": "eu"}"# autocomplete="off"; }
                }
                ExchangeType::JmsTopic | ExchangeType::DelayedMessage => {
                    label { "Binding key" input name="routing_key" autocomplete="off"; }
                    label { "Arguments (JSON)" input name="arguments" autocomplete="off"; }
                }
                _ => { label { "Binding key" input name="routing_key" autocomplete="off"; } }
            }
            button { "Bind" }
        }
    }
}

pub(in crate::ui) async fn bind(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let invalid = |detail: &str| Problem::new(Code::InvalidRequest, detail.to_owned());
    let text = |field| {
        String::from_utf8(form.name(field)).map_err(|_| invalid("names and keys must be UTF-8"))
    };
    let arguments: Map<String, Value> = match form.get("arguments").trim() {
        "" => Map::new(),
        json => serde_json::from_str(json).map_err(|_| {
            invalid(r#"the arguments must be a JSON object, such as {"region": "eu"}"#)
        })?,
    };
    let binding = json!({
        "destination_type": form.get("destination_type"),
        "destination": text("destination")?,
        "routing_key": text("routing_key")?,
        "arguments": arguments,
    });
    let path = format!("{}/bindings", path_of(&name));
    context.request(SERVICE, Method::POST, &path, Payload::json(binding.to_string())).await?;
    Ok(redirect_with_flash(&paths::exchange(&name), FormOutcome::Bound, 1))
}

pub(in crate::ui) async fn unbind(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let id = form.get("id");
    // Any other text, such as `..`, could address the exchange itself.
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Problem::new(Code::InvalidRequest, "the ID of the binding is not valid"));
    }
    let path = format!("{}/bindings/{}", path_of(&name), encode(id));
    context.request(SERVICE, Method::DELETE, &path, Payload::default()).await?;
    // An auto-delete exchange is deleted with its last binding.
    let exists = context.get::<Exchange>(SERVICE, &path_of(&name)).await.is_ok();
    let page = if exists { paths::exchange(&name) } else { paths::EXCHANGES.to_owned() };
    Ok(redirect_with_flash(&page, FormOutcome::Unbound, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_show_names_keys_and_arguments_as_text() {
        let json = json!({
            "id": "1", "source": "<s>", "destination_type": "queue", "destination": "<d>",
            "routing_key": "<k>", "arguments": { "<a>": "<v>" },
        });
        let bindings = vec![serde_json::from_value::<Binding>(json).unwrap()];
        let pager = Pager::default();
        let page = of_queue(&bindings, &pager).into_string()
            + &of_exchange(&Caller::default(), bindings, &pager).into_string();
        for text in ["s", "d", "k", "a", "v"] {
            assert!(page.contains(&format!("&lt;{text}&gt;")), "{text} in {page}");
        }
        assert!(page.contains("href=\"/ui/queues/%3Cd%3E\""), "{page}");
    }
}
