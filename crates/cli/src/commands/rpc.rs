//! `quartet rpc`: one call through the gateway, and the answer to an earlier one.

use anyhow::bail;
use api::gateway::{RpcPending, RpcResponse, RpcStatus};
use serde_json::{Value, json};

use super::{Session, json_argument};
use crate::args::RpcArgs;
use crate::cluster::Service;
use crate::http::Request;
use crate::output::{Output, say};

pub(crate) async fn run(session: &Session, args: RpcArgs) -> anyhow::Result<()> {
    if let Some(id) = args.result {
        let url = session.url(Service::Gateway, &format!("/v1/rpc/{}", id.encoded()));
        let answer = session.http.send(Request::get(url)).await?;
        if answer.parse::<RpcPending>().is_ok_and(|call| call.status == "pending") {
            bail!("call {id} is still pending; retry later");
        }
        return show(session, answer.parse()?);
    }
    let mut call = json!({ "method": args.method });
    if let Some(id) = args.id {
        call["id"] = Value::from(id);
    }
    if let Some(data) = args.data {
        call["data"] = json_argument(&data)?;
    }
    let request = Request::post(session.url(Service::Gateway, "/v1/rpc"))
        .json(&call)
        .header_if("idempotency-key", args.idempotency_key)
        .header_if("prefer", args.respond_async.then_some("respond-async"));
    if args.respond_async {
        let stored = session.ask::<RpcPending>(request).await?;
        stored.inspect(|call| say!("{}", call.id));
        return Ok(());
    }
    let answer: RpcResponse = match session.http.send(request).await {
        Ok(response) => response.parse()?,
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
