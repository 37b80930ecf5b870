//! `quartet rpc`: one call through the gateway, and the answer to an earlier one.

use anyhow::bail;
use api::gateway::{RpcId, RpcRequest, RpcResponse, RpcStatus};
use serde_json::value::to_raw_value;

use super::{Session, json_argument};
use crate::args::RpcArgs;
use crate::http;
use crate::output::{Output, say};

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
        let stored = session.ask(gateway.rpc_async(&call).idempotency_key(key)).await?;
        stored.inspect(|call| say!("{}", call.id));
        return Ok(());
    }
    let answer = match http::send(gateway.rpc(&call).idempotency_key(key)).await {
        Ok(response) => http::parse(&response)?,
        // A method that failed is an answer, too, and says more than the HTTP status.
        Err(error) => match error.answer.as_deref().map(serde_json::from_slice) {
            Some(Ok(answer)) => answer,
            _ => return Err(error.into()),
        },
    };
    show(session, answer)
}

fn show(session: &Session, answer: RpcResponse) -> anyhow::Result<()> {
    if session.output == Output::Json {
        session.output.json(&answer)?;
    }
    match (answer.status, answer.data) {
        (RpcStatus::Ok, Some(data)) if session.output == Output::Table => say!("{data}"),
        (RpcStatus::Ok, _) => (),
        (RpcStatus::Error, _) => bail!("{}", answer.error.unwrap_or_default()),
    }
    Ok(())
}
