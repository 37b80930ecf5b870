//! The section of a topic's or queue's page with the live subjects that it captures.

use client::broker::CaptureSpec;
use http::StatusCode;
use maud::{Markup, html};

use super::context::NodeReader;
use super::page::live;
use super::{format, notation};

const TITLE: &str = "Captured live subjects";

/// Renders nothing unless the topic or queue at `path` has a capture.
pub(super) async fn section(broker: &NodeReader<'_>, path: &str) -> Markup {
    let content = match broker.get::<CaptureSpec>(&format!("{path}/capture")).await {
        Ok(capture) => facts(&capture),
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => {
            return Markup::default();
        }
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    live("capture", TITLE, &content)
}

fn facts(capture: &CaptureSpec) -> Markup {
    let patterns = html! {
        @for pattern in &capture.subjects { div { (notation::name(pattern)) } }
    };
    html! {
        dl {
            (format::fact("Patterns", &patterns))
            (format::fact("Acknowledges requests", &html! { (format::yes_or_no(capture.acknowledge)) }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_text() {
        let page = facts(&CaptureSpec::new(["<b>.>"])).into_string();
        assert!(page.contains("&lt;b&gt;.&gt;"), "{page}");
    }
}
