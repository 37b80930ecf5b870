//! The open transactions of Kafka producers, with a form to abort one.

use api::broker::{TRANSACTIONS, Transaction, TransactionList};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use erased::SortErased as _;
use http::{Method, StatusCode};
use maud::{Html, html};

use super::context::{PageContext, Payload};
use super::form::Form;
use super::format::{self, Tone};
use super::notation::{self, escaped, url_encoded};
use super::page::{Flash, FormOutcome, live, redirect_with_flash, render_page};
use super::pager::Pager;
use super::{broker_lists, paths};

const PATH: &str = "/ui/transactions";
/// Number of partitions or groups that a cell names.
const NAMED_ITEMS: usize = 8;

pub(super) async fn page(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let mut transactions = read(&context).await?;
    transactions.retain(|transaction| {
        pager.matches(&transaction.id)
            || transaction.partitions.iter().any(|partition| pager.matches(partition))
    });
    transactions.sort_erased_by(|a, b| a.started_at.cmp(&b.started_at));
    let (rows, links) = pager.select(&transactions);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No matching open transactions." } }
        @else { (table(rows)) (links) }
    };
    let main = html! {
        h1 { "Transactions" }
        (pager.filter_form("ID or topic contains", &Html::default()))
        (live("transactions", "Open transactions of Kafka producers, oldest first", &content))
        @if context.shows_actions() {
            h2 { "Abort a transaction" }
            form.row method="post" action={ (PATH) "/abort" } {
                label { "Transactional ID" input name="id" size="30" required; }
                button { "Abort" }
            }
            p.quiet { "An abort discards the transaction's records and fences its producer." }
        }
    };
    Ok(render_page("Transactions", &flash, &main))
}

async fn read(context: &PageContext) -> Result<Vec<Transaction>, Problem> {
    let broker = context.reader("broker").await?;
    match broker_lists::read::<TransactionList>(context, &broker, TRANSACTIONS).await {
        Ok(pages) => Ok(pages.into_iter().flat_map(|page| page.transactions).collect()),
        // A broker of 0.2.0 has no transactions.
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        Err(problem) => Err(problem),
    }
}

fn table(transactions: &[Transaction]) -> Html {
    html! {
        table {
            thead { tr { th { "Transactional ID" } th { "State" } th.number { "Age" } th.number { "Timeout" } th { "Partitions" } th { "Groups" } } }
            tbody {
                @for transaction in transactions {
                    tr data-testid="transaction" {
                        td.label { (notation::name(&transaction.id)) }
                        td { (state(transaction)) }
                        td.number { (format::maybe(transaction.age_seconds, format::seconds)) }
                        td.number { (format::seconds(f64::from(transaction.timeout_ms) / 1_000.0)) }
                        td.wide { (format::first_few(&transaction.partitions, NAMED_ITEMS, |partition| partition_link(partition))) }
                        td { (format::first_few(&transaction.groups, NAMED_ITEMS, |group| group_link(group))) }
                    }
                }
            }
        }
    }
}

fn state(transaction: &Transaction) -> Html {
    match transaction.state.as_str() {
        "Ongoing" => format::badge(Tone::Neutral, "ongoing"),
        "PrepareCommit" => format::badge(Tone::Good, "committing"),
        "PrepareAbort" => format::badge(Tone::Warning, "aborting"),
        other => format::badge(Tone::Neutral, other),
    }
}

fn partition_link(partition: &str) -> Html {
    let topic = partition.rsplit_once(':').map_or(partition, |(topic, _number)| topic);
    html! { a href=(paths::topic(topic)) { (notation::name(partition)) } }
}

fn group_link(group: &str) -> Html {
    html! { a href=(paths::kafka_group(group.as_bytes())) { (escaped(group.as_bytes())) } }
}

pub(super) async fn abort(context: PageContext, form: Form) -> Result<Response, Problem> {
    let path = format!("{TRANSACTIONS}/{}/abort", url_encoded(&form.name("id")));
    context.request("broker", Method::POST, &path, Payload::json("{}")).await?;
    Ok(redirect_with_flash(PATH, FormOutcome::Aborted, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_names_as_text_and_links_topics() {
        let mut transaction = Transaction::default();
        transaction.id = "<b>".to_owned();
        transaction.state = "PrepareCommit".to_owned();
        transaction.partitions = vec!["orders:3".to_owned()];
        transaction.groups = vec!["<i>".to_owned()];
        let page = table(&[transaction]).into_string();
        assert!(page.contains("&lt;b&gt;") && page.contains("&lt;i&gt;"), "{page}");
        assert!(page.contains("committing") && page.contains("/ui/topics/orders\""), "{page}");
    }
}
