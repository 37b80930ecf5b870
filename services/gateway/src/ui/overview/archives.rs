//! The continuous backup of each service, with the age of its newest recoverable point.

use diagnosis::{ArchiveReport, ArchiveState};
use maud::{Html, html};

use crate::ui::format::{self, Tone};

pub(super) fn render(reports: &[ArchiveReport]) -> Html {
    html! {
        @if !reports.is_empty() {
            table {
                thead { tr { th { "Service" } th { "State" } th.number { "Age of the newest recoverable point" } } }
                tbody { @for report in reports { (row(report)) } }
            }
        }
    }
}

fn row(report: &ArchiveReport) -> Html {
    let (tone, state, age) = match report.state {
        ArchiveState::Current(age) => (Tone::Good, "current", Some(age)),
        ArchiveState::Stale(age) => (Tone::Bad, "stale", Some(age)),
        ArchiveState::Retired => (Tone::Neutral, "retired", None),
        _ if report.is_complete => (Tone::Neutral, "not archived", None),
        _ => (Tone::Neutral, "unknown", None),
    };
    html! {
        tr data-testid="archive" {
            td { (report.service) }
            td { (format::badge(tone, state)) }
            td.number { (format::maybe(age, |age| format::seconds(age.as_secs_f64()))) }
        }
    }
}
