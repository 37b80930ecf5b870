//! Filtering, sorting and pagination of lists that the gateway holds in full.

use maud::{Html, html};
use serde::Deserialize;

use super::format;
use super::notation::link;
use super::order::Order;

/// Rows per page.
pub(super) const PAGE_ROWS: usize = 50;

/// The query parameters of such a list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Pager {
    /// The number of the page, starting at 1.
    page: usize,
    filter: String,
    sort: Order,
}

impl Pager {
    /// Returns true if `name` contains the filter, ignoring case.
    pub(super) fn matches(&self, name: &str) -> bool {
        let filter = self.filter.trim();
        filter.is_empty() || name.to_lowercase().contains(&filter.to_lowercase())
    }

    pub(super) const fn order(&self) -> Order {
        self.sort
    }

    /// Renders the header of a column, as a link that sorts the list by it.
    pub(super) fn header(&self, label: &str, order: Order) -> Html {
        let is_name = order == Order::Name;
        let direction = if is_name { "ascending" } else { "descending" };
        let url = link("", &[("filter", &self.filter), ("sort", order.parameter())]);
        html! {
            th.number[!is_name] aria-sort=[(self.sort == order).then_some(direction)] {
                // An empty URL would keep the current query.
                a href=(if url.is_empty() { "?" } else { &url }) { (label) }
            }
        }
    }

    /// Renders the form of the filter. `hidden_fields` are the other parameters of the page.
    pub(super) fn filter_form(&self, label: &str, hidden_fields: &Html) -> Html {
        html! {
            form.row method="get" {
                (hidden_fields)
                @if self.sort != Order::default() { input type="hidden" name="sort" value=(self.sort.parameter()); }
                label { (label) input name="filter" value=(self.filter) autocomplete="off"; }
                button { "Filter" }
            }
        }
    }

    /// Returns the rows of the page and the links to its neighbors. A page number beyond the end
    /// selects the last page, because a list can shrink between two requests.
    pub(super) fn select<'a, T>(&self, rows: &'a [T]) -> (&'a [T], Html) {
        self.select_on("", rows)
    }

    /// Like [`Self::select`], for a page whose `url` has parameters of its own.
    pub(super) fn select_on<'a, T>(&self, url: &str, rows: &'a [T]) -> (&'a [T], Html) {
        let first_page = link(url, &[("filter", &self.filter), ("sort", self.sort.parameter())]);
        let page_url = |page: usize| link(&first_page, &[("page", &page.to_string())]);
        let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
        let page = self.page.clamp(1, pages);
        let start = (page - 1) * PAGE_ROWS;
        let end = (page * PAGE_ROWS).min(rows.len());
        let links = html! {
            @if pages > 1 {
                nav.pager aria-label="Pagination" {
                    span.quiet { (start + 1) "–" (end) " of " (format::count(rows.len() as u64)) }
                    @if page > 1 { a href=(page_url(page - 1)) { "Previous page" } }
                    @if page < pages { a href=(page_url(page + 1)) { "Next page" } }
                }
            }
        };
        (&rows[start..end], links)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_out_of_range_selects_nearest_page() {
        let rows: Vec<usize> = (0..120).collect();
        let select = |page| Pager { page, ..Pager::default() }.select(&rows).0;
        assert_eq!(
            [select(0), select(2), select(usize::MAX)],
            [&rows[..50], &rows[50..100], &rows[100..]]
        );
        assert!(Pager::default().select::<u8>(&[]).0.is_empty());
    }
}
