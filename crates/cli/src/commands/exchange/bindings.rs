//! `quartet exchange bind`, `unbind` and `bindings`.

use anyhow::{Context as _, bail};
use client::broker::{Binding, BindingList, BindingSpec, DestinationType};
use client::request::Request;
use serde_json::{Map, Value};

use crate::commands::{Session, json_argument, or_dash, pair};
use crate::http;
use crate::output::Listing;
use crate::url::Segment;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").required(true)
    .args(["queue", "topic", "to_exchange"]))]
pub(crate) struct BindArgs {
    /// Name of the source exchange.
    exchange: Segment,
    #[command(flatten)]
    binding: BindingFlags,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").required(true)
    .args(["queue", "topic", "to_exchange", "id"]))]
pub(crate) struct UnbindArgs {
    /// Name of the source exchange.
    exchange: Segment,
    #[command(flatten)]
    binding: BindingFlags,
    /// ID of the binding, as `quartet exchange bindings` lists it.
    #[arg(long, conflicts_with_all = ["key", "text_arguments", "arguments"])]
    id: Option<Segment>,
}

#[derive(Debug, clap::Args)]
struct BindingFlags {
    /// Destination queue.
    #[arg(long)]
    queue: Option<String>,
    /// Destination topic.
    #[arg(long)]
    topic: Option<String>,
    /// Destination exchange.
    #[arg(long = "exchange", value_name = "EXCHANGE")]
    to_exchange: Option<String>,
    /// Routing key. For a topic exchange, a pattern in which * is one word and # is any number of
    /// words. Default: empty.
    #[arg(long, visible_alias = "routing-key")]
    key: Option<String>,
    /// Text that an attribute must have, for a headers exchange (repeatable). With x-match=any, one
    /// of them is enough.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = pair)]
    text_arguments: Vec<(String, String)>,
    /// Like --arg, as a JSON object, whose values can also be numbers and booleans.
    #[arg(long, value_name = "JSON")]
    arguments: Option<String>,
}

impl BindingFlags {
    fn into_spec(self) -> anyhow::Result<BindingSpec> {
        let (destination_type, destination) = match (self.queue, self.topic, self.to_exchange) {
            (Some(queue), _, _) => (DestinationType::Queue, queue),
            (_, Some(topic), _) => (DestinationType::Topic, topic),
            (_, _, Some(exchange)) => (DestinationType::Exchange, exchange),
            (None, None, None) => bail!("name the destination with --queue, --topic or --exchange"),
        };
        let key = self.key.unwrap_or_default();
        let mut spec = BindingSpec::new(destination_type, &destination, &key);
        spec.arguments = match self.arguments.as_deref().map(json_argument).transpose()? {
            None => Map::new(),
            Some(Value::Object(arguments)) => arguments,
            Some(_) => bail!("--arguments must be a JSON object, such as {{\"version\": 2}}"),
        };
        for (name, value) in self.text_arguments {
            if spec.arguments.insert(name.clone(), value.into()).is_some() {
                bail!("the argument `{name}` is given twice");
            }
        }
        Ok(spec)
    }
}

pub(super) async fn bind(session: &Session, args: BindArgs) -> anyhow::Result<()> {
    let request = session.broker()?.bind(&args.exchange, &args.binding.into_spec()?);
    if let Some(binding) = session.call(request).await? {
        table(&[binding]);
    }
    Ok(())
}

pub(super) async fn unbind(session: &Session, args: UnbindArgs) -> anyhow::Result<()> {
    let UnbindArgs { exchange, binding, id } = args;
    let broker = session.broker()?;
    let id = if let Some(id) = id {
        id.to_string()
    } else {
        let spec = binding.into_spec()?;
        let list = http::fetch(broker.exchange_bindings(&exchange)).await?;
        let found = list.bindings.into_iter().find(|binding| binding.spec == spec);
        let missing = || {
            format!(
                "exchange {exchange} has no binding to {} {} with this key and these arguments; \
                 `quartet exchange bindings` lists the bindings",
                spec.destination_type, spec.destination
            )
        };
        found.with_context(missing)?.id
    };
    let done = format!("deleted binding {id} of exchange {exchange}");
    session.execute(broker.unbind(&exchange, &id), &done).await
}

pub(in crate::commands) async fn list(
    session: &Session,
    request: Request<BindingList>,
) -> anyhow::Result<()> {
    if let Some(list) = session.call(request).await? {
        table(&list.bindings);
    }
    Ok(())
}

fn table(bindings: &[Binding]) {
    Listing::of(bindings)
        .column("EXCHANGE", |binding| &binding.source)
        .column("TO", |binding| binding.spec.destination_type)
        .column("DESTINATION", |binding| &binding.spec.destination)
        .column("KEY", |binding| {
            or_dash(Some(&binding.spec.routing_key).filter(|key| !key.is_empty()))
        })
        .column("ARGUMENTS", |binding| {
            let arguments = &binding.spec.arguments;
            or_dash((!arguments.is_empty()).then(|| Value::Object(arguments.clone())))
        })
        .column("ID", |binding| &binding.id)
        .print();
}
