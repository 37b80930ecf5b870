//! `quartet rpc`: calls a method through the gateway, or fetches the result of an asynchronous
//! call.

use anyhow::bail;
use api::gateway::{RpcId, RpcRequest, RpcResponse, RpcStatus};
use serde_json::value::to_raw_value;

use super::{Session, json_argument};
use crate::http;
use crate::output::{Output, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct RpcArgs {
    /// Method name: a built-in one such as echo, kv.get or queue.send, or a registered one.
    #[arg(required_unless_present = "result")]
    method: Option<String>,
    /// Input of the call as JSON, or - to read it from stdin.
    data: Option<String>,
    /// Request ID to echo in the response.
    #[arg(long)]
    id: Option<String>,
    /// Idempotency key, forwarded to the service. On a retry, Quartet's services return the first
    /// result, as does the gateway with --respond-async.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Call asynchronously and print a call ID for --result.
    #[arg(long)]
    respond_async: bool,
    /// Fetch the result of the asynchronous call with this ID.
    #[arg(long, value_name = "CALL",
          conflicts_with_all = ["method", "data", "id", "idempotency_key", "respond_async"])]
    result: Option<Segment>,
}

pub(crate) async fn run(session: &Session, args: RpcArgs) -> anyhow::Result<()> {
    let gateway = session.gateway()?;
    if let Some(id) = args.result {
        let response = http::send(gateway.rpc_result(&id)).await?;
        if response.is_pending() {
            bail!("call {id} is still pending; retry later");
        }
        return show(session, http::parse(&response)?);
    }
    let data = args.data.as_deref().map(json_argument).transpose()?;
    let call = RpcRequest {
        id: args.id.map(RpcId::Text),
        method: args.method.unwrap_or_default(),
        data: data.as_ref().map(to_raw_value).transpose()?,
        callback: None,
        callback_secret: None,
    };
    let key = args.idempotency_key.as_deref();
    if args.respond_async {
        let stored = session.call(gateway.rpc_async(&call).idempotency_key(key)).await?;
        if let Some(call) = stored {
            say!("{}", call.id);
        }
        return Ok(());
    }
    let result = match http::send(gateway.rpc(&call).idempotency_key(key)).await {
        Ok(response) => http::parse(&response)?,
        // A failed method also returns an `RpcResponse`, which has more detail than the HTTP
        // status.
        Err(error) => match error.body.as_deref().map(serde_json::from_slice) {
            Some(Ok(result)) => result,
            _ => return Err(error.into()),
        },
    };
    show(session, result)
}

fn show(session: &Session, result: RpcResponse) -> anyhow::Result<()> {
    if session.output == Output::Json {
        session.output.json(&result)?;
    }
    match (result.status, result.data) {
        (RpcStatus::Ok, Some(data)) if session.output == Output::Table => say!("{data}"),
        (RpcStatus::Ok, _) => (),
        (RpcStatus::Error, _) => bail!("{}", result.error.unwrap_or_default()),
    }
    Ok(())
}
