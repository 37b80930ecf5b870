//! `/v1/transactions`: lists and aborts the transactions of Kafka producers.

use std::sync::Arc;

use api::broker::{TRANSACTION, TRANSACTION_ABORT, TRANSACTIONS, Transaction, TransactionList};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::handlers::params::RetryKeyHeader;
use broker_core::handlers::retry_key::RetryKey;
use broker_core::transactions::TransactionError;
use chassis::Caller;
use chassis::extract::{Json, Path, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{get, post};
use kafka::ErrorCode;
use kafka::transaction::{Change, Description, Filter};

use super::age_seconds;
use super::lists::PrefixQuery;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(TRANSACTIONS, get(list))
        .route(TRANSACTION, get(show))
        .route(TRANSACTION_ABORT, post(abort))
}

/// List open transactions
///
/// An open transaction holds back the readers of its partitions, except Kafka consumers with
/// `read_uncommitted`.
#[utoipa::path(get, path = "/v1/transactions", tag = "transactions", params(PrefixQuery, PageQuery),
    responses((status = 200, body = Paged<TransactionList>, description = "The open transactions, ordered by ID.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
    caller: Caller,
) -> Result<Json<Paged<TransactionList>>, Problem> {
    let partitions = broker.transactions.partitions().await?;
    let mut open = broker.transactions.list(&partitions, &Filter::open()).await.map_err(problem)?;
    open.retain(|description| filter.selects(&description.id));
    let cursor = query.page(&mut open, |description| description.id.clone())?;
    let mut list = TransactionList::default();
    for description in open {
        list.transactions.push(view(&broker, &caller, description));
    }
    Ok(Json(Paged::new(list, cursor)))
}

/// Get a transaction
///
/// Returns the latest transaction of a transactional ID, even if it has ended.
#[utoipa::path(get, path = "/v1/transactions/{id}", tag = "transactions",
    params(("id" = String, Path, description = "The `transactional.id`.", example = "payments-1")),
    responses(
        (status = 200, body = Transaction, description = "The transaction."),
        (status = 404, description = "`not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(id): Path<String>,
    caller: Caller,
) -> Result<Json<Transaction>, Problem> {
    let description = broker.transactions.describe(&id).await.map_err(problem)?;
    Ok(Json(view(&broker, &caller, description)))
}

/// Abort a transaction
///
/// Discards the records and offsets of the ongoing transaction, and fences its producer.
#[utoipa::path(post, path = "/v1/transactions/{id}/abort", tag = "transactions",
    params(("id" = String, Path, description = "The `transactional.id`.", example = "payments-1"),
        RetryKeyHeader),
    responses(
        (status = 200, body = Transaction, description = "The transaction after the abort. Its state is `PrepareAbort` while one of its partitions is down."),
        (status = 404, description = "`not-found`"),
        (status = 409, description = "`conflict`: the latest transaction is committed, or there is none.")))]
async fn abort(
    State(broker): State<Arc<Broker>>,
    Path(id): Path<String>,
    caller: Caller,
    key: RetryKey,
) -> Result<Json<Transaction>, Problem> {
    let abort = |_| abort_latest(&broker, &caller, &id);
    broker.idempotency.once(key.with_body(&()), abort).await.map(Json)
}

async fn abort_latest(broker: &Broker, caller: &Caller, id: &str) -> Result<Transaction, Problem> {
    let transactions = &broker.transactions;
    let number = transactions.describe(id).await.map_err(problem)?.number;
    match transactions.change(id, Change::Terminate { number }).await {
        // With this code, the abort is decided, and its markers are still being written.
        Ok(_) | Err(TransactionError::Rejected(ErrorCode::ConcurrentTransactions)) => (),
        Err(error) => return Err(problem(error)),
    }
    Ok(view(broker, caller, transactions.describe(id).await.map_err(problem)?))
}

fn problem(error: TransactionError) -> Problem {
    match error {
        TransactionError::Unavailable(error) => error.into(),
        TransactionError::Rejected(ErrorCode::TransactionalIdNotFound) => {
            Problem::new(Code::NotFound, "the transactional ID does not exist")
        }
        TransactionError::Rejected(ErrorCode::InvalidTxnState) => {
            Problem::new(Code::Conflict, "the transactional ID has no ongoing transaction to abort")
        }
        TransactionError::Rejected(_) => {
            Problem::new(Code::Unavailable, format!("{error}; retry shortly"))
        }
    }
}

/// It omits the topics and groups outside the caller's prefixes.
fn view(broker: &Broker, caller: &Caller, description: Description) -> Transaction {
    let mut view = Transaction::default();
    view.id = description.id;
    view.state = description.state.name().to_owned();
    view.producer_id = description.producer.id.to_string();
    view.producer_epoch = description.producer.epoch;
    view.timeout_ms = description.timeout_ms;
    view.started_at = description.started_ms.map(|started_ms| broker.node.timestamp(started_ms));
    if description.state.is_open() {
        view.age_seconds = age_seconds(broker, description.started_ms);
    }
    for (topic, numbers) in description.participants.topics {
        if caller.knows(&topic.name) {
            view.partitions.extend(numbers.iter().map(|number| format!("{}:{number}", topic.name)));
        }
    }
    view.groups = Vec::from_iter(description.participants.groups);
    view.groups.retain(|group| caller.knows(group));
    view
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(list, show, abort), components(schemas(TransactionList)))]
pub(super) struct Api;
