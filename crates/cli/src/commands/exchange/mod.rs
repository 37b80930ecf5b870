//! `quartet exchange`: manages exchanges and their bindings, and publishes messages.

mod bindings;
mod publish;

use clap::{Subcommand, ValueEnum};
use client::broker::{BrokerRequests, Exchange, ExchangeSpec, ExchangeType};

use self::bindings::{BindArgs, UnbindArgs};
use self::publish::PublishArgs;
use super::{Session, or_dash};
use crate::http;
use crate::output::{Listing, say};
use crate::url::Segment;

pub(super) use self::bindings::list as list_bindings;

#[derive(Debug, Subcommand)]
pub(crate) enum ExchangeCommand {
    /// List exchanges.
    #[command(visible_alias = "list")]
    Ls {
        /// List only the exchanges whose names start with this prefix.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Create an exchange or change its settings.
    ///
    /// Only the settings that you pass are changed; all others keep their values.
    Create(CreateArgs),
    /// Show an exchange's settings and bindings.
    Show {
        /// Exchange name.
        exchange: Segment,
    },
    /// Route the matching messages of an exchange to a queue, a topic or another exchange.
    ///
    /// Example: quartet exchange bind orders --queue billing --key 'order.*.paid'
    Bind(BindArgs),
    /// Delete a binding, given by the flags that created it or by its ID.
    Unbind(UnbindArgs),
    /// List the bindings of one exchange or of all.
    Bindings {
        /// Exchange name. Default: all exchanges.
        exchange: Option<Segment>,
        /// List only the bindings of the exchanges whose names start with this prefix.
        #[arg(long, conflicts_with = "exchange")]
        prefix: Option<String>,
    },
    /// Publish a message or a batch of messages.
    #[command(visible_alias = "pub")]
    Publish(PublishArgs),
    /// Delete an exchange and its bindings.
    #[command(visible_alias = "delete")]
    Rm {
        /// Exchange name.
        exchange: Segment,
        /// Fail if the exchange is the source of a binding.
        #[arg(long)]
        if_unused: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Exchange name.
    exchange: Segment,
    /// Rule for matching messages with bindings. It cannot be changed later. Default: direct.
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    kind: Option<TypeFlag>,
    /// Matching rule of an x-delayed-message exchange. It cannot be changed later.
    #[arg(long, value_name = "TYPE",
          value_parser = ["direct", "fanout", "topic", "headers", "x-jms-topic"])]
    delayed_type: Option<String>,
    /// Exchange that receives the messages that match no binding.
    #[arg(long, value_name = "EXCHANGE")]
    alternate_exchange: Option<String>,
    /// Delete the exchange when its last binding is removed.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    auto_delete: Option<bool>,
    /// Accept messages only from other exchanges.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    internal: Option<bool>,
    /// Flag that AMQP clients must repeat when they declare the exchange. Every exchange survives
    /// a restart. Default: true.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    durable: Option<bool>,
    /// Remove a setting, by flag name.
    #[arg(long, value_name = "SETTING", value_parser = ["alternate-exchange"],
          conflicts_with = "alternate_exchange")]
    unset: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TypeFlag {
    /// The routing key equals the binding's key.
    Direct,
    /// Every binding matches.
    Fanout,
    /// The routing key matches the binding's pattern.
    Topic,
    /// The message's attributes match the binding's arguments.
    Headers,
    /// The binding's JMS selector is true for the message.
    XJmsTopic,
    /// Matches as --delayed-type says, and delays a message by its attribute x-delay.
    XDelayedMessage,
}

impl From<TypeFlag> for ExchangeType {
    fn from(flag: TypeFlag) -> Self {
        match flag {
            TypeFlag::Direct => Self::Direct,
            TypeFlag::Fanout => Self::Fanout,
            TypeFlag::Topic => Self::Topic,
            TypeFlag::Headers => Self::Headers,
            TypeFlag::XJmsTopic => Self::JmsTopic,
            TypeFlag::XDelayedMessage => Self::DelayedMessage,
        }
    }
}

pub(crate) async fn run(session: &Session, command: ExchangeCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        ExchangeCommand::Ls { prefix } => {
            if let Some(list) = session.call(broker.exchanges(prefix.as_deref())).await? {
                table(&list.exchanges);
            }
            Ok(())
        }
        ExchangeCommand::Create(args) => create(session, &broker, args).await,
        ExchangeCommand::Show { exchange } => show(session, &broker, &exchange).await,
        ExchangeCommand::Bind(args) => bindings::bind(session, args).await,
        ExchangeCommand::Unbind(args) => bindings::unbind(session, args).await,
        ExchangeCommand::Bindings { exchange: Some(exchange), .. } => {
            bindings::list(session, broker.exchange_bindings(&exchange)).await
        }
        ExchangeCommand::Bindings { exchange: None, prefix } => {
            bindings::list(session, broker.bindings(prefix.as_deref())).await
        }
        ExchangeCommand::Publish(args) => publish::run(session, args).await,
        ExchangeCommand::Rm { exchange, if_unused } => {
            let request = if if_unused {
                broker.delete_unused_exchange(&exchange)
            } else {
                broker.delete_exchange(&exchange)
            };
            session.execute(request, &format!("deleted exchange {exchange}")).await
        }
    }
}

/// Maximum number of times that `create` reads and writes an exchange which other clients keep changing.
const MAX_CREATE_ATTEMPTS: u32 = 10;

async fn create(
    session: &Session,
    broker: &BrokerRequests,
    args: CreateArgs,
) -> anyhow::Result<()> {
    let mut attempts = 1;
    let response = loop {
        let put = match http::send(broker.exchange(&args.exchange)).await {
            Err(error) if error.status == Some(404) => {
                let spec = args.applied_to(ExchangeSpec::default())?;
                broker.put_exchange(&args.exchange, &spec).if_absent()
            }
            current => {
                let current = current?;
                let spec = args.applied_to(http::parse(&current)?.spec)?;
                broker.put_exchange(&args.exchange, &spec).if_match(current.reply().header("etag"))
            }
        };
        match http::send(put).await {
            // Another client has changed the exchange since the read.
            Err(error) if error.status == Some(412) && attempts < MAX_CREATE_ATTEMPTS => {
                attempts += 1
            }
            response => break response?,
        }
    };
    if let Some(exchange) = session.render(&response)? {
        table(&[exchange]);
    }
    Ok(())
}

impl CreateArgs {
    /// Returns `spec` with the settings that the flags name.
    fn applied_to(&self, mut spec: ExchangeSpec) -> anyhow::Result<ExchangeSpec> {
        spec.kind = self.kind.map_or(spec.kind, Into::into);
        if let Some(delayed_type) = &self.delayed_type {
            let is_delayed = spec.kind == ExchangeType::DelayedMessage;
            anyhow::ensure!(is_delayed, "--delayed-type needs --type x-delayed-message");
            spec.arguments.insert("x-delayed-type".to_owned(), delayed_type.as_str().into());
        }
        spec.auto_delete = self.auto_delete.unwrap_or(spec.auto_delete);
        spec.internal = self.internal.unwrap_or(spec.internal);
        spec.durable = self.durable.unwrap_or(spec.durable);
        if self.alternate_exchange.is_some() || self.unset.is_some() {
            spec.alternate_exchange.clone_from(&self.alternate_exchange);
        }
        Ok(spec)
    }
}

async fn show(session: &Session, broker: &BrokerRequests, name: &str) -> anyhow::Result<()> {
    let Some(exchange) = session.call(broker.exchange(name)).await? else { return Ok(()) };
    table(std::slice::from_ref(&exchange));
    if exchange.bindings == 0 {
        return Ok(());
    }
    say!("");
    bindings::list(session, broker.exchange_bindings(name)).await
}

fn table(exchanges: &[Exchange]) {
    Listing::of(exchanges)
        .column("EXCHANGE", |exchange| &exchange.name)
        .column("TYPE", |exchange| exchange.spec.kind)
        .column("BINDINGS", |exchange| exchange.bindings)
        .column("ALTERNATE", |exchange| or_dash(exchange.spec.alternate_exchange.as_ref()))
        .column("FLAGS", |exchange| {
            super::flag_list(&[
                ("built-in", exchange.built_in),
                ("auto-delete", exchange.spec.auto_delete),
                ("internal", exchange.spec.internal),
                ("transient", !exchange.spec.durable),
            ])
        })
        .print();
}
