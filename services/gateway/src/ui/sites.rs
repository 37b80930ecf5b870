//! The table of sites on the page of routes.

use api::gateway::latest::SiteView;
use erased::SortErased as _;
use maud::{Html, html};

use super::format::{Tone, badge};

const MAX_ROWS: usize = 200;

/// Renders the sites, starting with those whose certificates need attention.
pub(super) fn table(mut sites: Vec<SiteView>) -> Html {
    sites.sort_erased_by_key(|site: &SiteView| {
        site.certificate_status.as_ref().is_none_or(|status| status.state == "valid")
    });
    html! {
        table {
            thead { tr { th { "Host" } th { "HTTPS" } th { "Certificate" } th { "Expires" } th { "Last error" } } }
            tbody {
                @for site in sites.iter().take(MAX_ROWS) {
                    @let status = site.certificate_status.clone().unwrap_or_default();
                    tr data-testid={ "site-" (site.host) } {
                        td { code.data { (site.host) } }
                        td { (if site.require_https { "required" } else { "optional" }) }
                        td { (state(&status.state)) }
                        td { (status.expires_at.as_deref().unwrap_or("–")) }
                        td.wide { (status.last_error.as_deref().unwrap_or("–")) }
                    }
                }
            }
        }
        @if sites.len() > MAX_ROWS { p.quiet { "List all sites with " code { "quartet site ls" } "." } }
    }
}

fn state(state: &str) -> Html {
    match state {
        "" => html! { "–" },
        "valid" => badge(Tone::Good, state),
        "failing" => badge(Tone::Warning, state),
        _ => badge(Tone::Bad, state),
    }
}
