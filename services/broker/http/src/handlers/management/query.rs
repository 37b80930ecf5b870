//! The query parameters: the filter, the order, the page and the fields of a response.

use api::problem::Code;
use chassis::problem::Problem;
use regex_lite::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use super::view::ScopedQueue;

const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 500;
/// Maximum length of `name`, `sort` and `columns`, each of which is applied to every queue.
const MAX_PARAMETER_BYTES: usize = 1_024;
/// Maximum size of a compiled regular expression. The time of a match is proportional to it.
const MAX_REGEX_BYTES: usize = 64 << 10;
/// The number of names after which a filter lets other tasks run.
const NAMES_PER_TURN: usize = 16;

/// The fields of each queue.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct ViewQuery {
    /// Returns only these comma-separated fields, as in `name,message_stats.publish`.
    pub(super) columns: Option<String>,
    /// Omits the lengths, the consumers and `message_stats`.
    pub(super) disable_stats: bool,
    /// With `disable_stats`, omits only `message_stats`.
    enable_queue_totals: bool,
    /// Rejected, because the broker keeps no history of lengths.
    lengths_age: Option<u64>,
    /// Rejected, because the broker keeps no history of rates.
    msg_rates_age: Option<u64>,
}

/// The queues of a list, and their order.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Lists only the queues whose name contains this text, in any case.
    name: Option<String>,
    /// Makes `name` a regular expression, without lookaround or backreferences.
    use_regex: bool,
    /// The field to sort by, such as `messages_ready`. Default: the virtual host, and then the name.
    sort: Option<String>,
    /// Reverses the order.
    sort_reverse: bool,
    /// The number of a page, from 1. Without it, the response is an array of all queues.
    page: Option<usize>,
    /// The number of queues on a page, 1 to 500. Default: 100.
    page_size: Option<usize>,
}

/// One page of a list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    number: usize,
    size: usize,
    /// The number of queues on all pages.
    filtered_count: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct PageResponse<T> {
    items: Vec<T>,
    item_count: usize,
    filtered_count: usize,
    total_count: usize,
    page: usize,
    page_size: usize,
    page_count: usize,
}

fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

fn check_length(parameter: &str, value: Option<&str>) -> Result<(), Problem> {
    if value.is_some_and(|value| value.len() > MAX_PARAMETER_BYTES) {
        return Err(invalid(format!(
            "`{parameter}` must have at most {MAX_PARAMETER_BYTES} bytes"
        )));
    }
    Ok(())
}

impl ViewQuery {
    pub(super) fn validate(&self) -> Result<(), Problem> {
        if self.lengths_age.is_some() || self.msg_rates_age.is_some() {
            return Err(invalid(
                "`lengths_age` and `msg_rates_age` are not supported, because the broker keeps no \
                 history; scrape /metrics instead",
            ));
        }
        check_length("columns", self.columns.as_deref())
    }

    pub(super) const fn has_lengths(&self) -> bool {
        !self.disable_stats || self.enable_queue_totals
    }
}

impl ListQuery {
    /// Returns the queues whose names match.
    pub(super) async fn filter<'a>(
        &self,
        queues: Vec<ScopedQueue<'a>>,
    ) -> Result<Vec<ScopedQueue<'a>>, Problem> {
        check_length("name", self.name.as_deref())?;
        check_length("sort", self.sort.as_deref())?;
        let Some(name) = self.name.as_deref() else { return Ok(queues) };
        let pattern = self.compile(name)?;
        let mut selected = Vec::new();
        for turn in queues.chunks(NAMES_PER_TURN) {
            selected.extend(turn.iter().filter(|queue| pattern.is_match(queue.name)).copied());
            tokio::task::yield_now().await;
        }
        Ok(selected)
    }

    fn compile(&self, name: &str) -> Result<Regex, Problem> {
        let pattern = if self.use_regex { name.to_owned() } else { regex_lite::escape(name) };
        let mut builder = RegexBuilder::new(&pattern);
        let compiled = builder.case_insensitive(true).size_limit(MAX_REGEX_BYTES).build();
        compiled.map_err(|error| invalid(format!("`name` is not a supported pattern: {error}")))
    }

    /// Returns the requested page of `filtered_count` queues, or `None` for the whole list.
    pub(super) fn page(&self, filtered_count: usize) -> Result<Option<Page>, Problem> {
        let Some(number) = self.page else { return Ok(None) };
        let size = self.page_size.unwrap_or(DEFAULT_PAGE_SIZE);
        if !(1..=MAX_PAGE_SIZE).contains(&size) {
            return Err(invalid(format!("`page_size` must be 1 to {MAX_PAGE_SIZE}")));
        }
        // The last page may be empty.
        let last = filtered_count / size + 1;
        if !(1..=last).contains(&number) {
            return Err(invalid(format!("`page` must be 1 to {last}")));
        }
        Ok(Some(Page { number, size, filtered_count }))
    }

    /// Returns `None` for the default order.
    pub(super) fn sort_column(&self) -> Option<&str> {
        self.sort.as_deref().filter(|column| !column.is_empty())
    }

    /// Applies the direction and the page to a sorted list.
    pub(super) fn arrange<T>(&self, mut items: Vec<T>, page: Option<Page>) -> Vec<T> {
        if self.sort_reverse {
            items.reverse();
        }
        let Some(Page { number, size, .. }) = page else { return items };
        items.into_iter().skip((number - 1) * size).take(size).collect()
    }
}

impl Page {
    /// `total_count` also counts the queues that the filter has removed.
    pub(super) fn response<T>(self, items: Vec<T>, total_count: usize) -> PageResponse<T> {
        PageResponse {
            item_count: items.len(),
            items,
            filtered_count: self.filtered_count,
            total_count,
            page: self.number,
            page_size: self.size,
            page_count: self.filtered_count.div_ceil(self.size),
        }
    }
}
