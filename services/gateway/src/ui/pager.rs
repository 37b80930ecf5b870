//! Pagination of lists that the gateway holds in full.

use maud::{Markup, html};
use serde::Deserialize;

use super::format;

/// Rows per page.
pub(super) const PAGE_ROWS: usize = 50;

/// The `page` query parameter, starting at 1.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Pager {
    #[serde(default)]
    page: usize,
}

impl Pager {
    /// Returns the rows of the page and the links to its neighbors. A page number beyond the end
    /// selects the last page, because a list can shrink between two requests.
    pub(super) fn select<T>(self, rows: &[T]) -> (&[T], Markup) {
        let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
        let page = self.page.clamp(1, pages);
        let start = (page - 1) * PAGE_ROWS;
        let end = (page * PAGE_ROWS).min(rows.len());
        let links = html! {
            @if pages > 1 {
                nav.pager aria-label="Pagination" {
                    span.quiet { (start + 1) "–" (end) " of " (format::count(rows.len() as u64)) }
                    @if page > 1 { a href={ "?page=" (page - 1) } { "Previous page" } }
                    @if page < pages { a href={ "?page=" (page + 1) } { "Next page" } }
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
        let select = |page| Pager { page }.select(&rows).0;
        assert_eq!(
            [select(0), select(2), select(usize::MAX)],
            [&rows[..50], &rows[50..100], &rows[100..]]
        );
        assert!(Pager::default().select::<u8>(&[]).0.is_empty());
    }
}
