//! The section of a topic's or queue's page with the live subjects that it captures.

use client::broker::CaptureSpec;
use http::StatusCode;
use maud::{Html, html};

use super::context::NodeReader;
use super::page::live;
use super::{format, notation};

const TITLE: &str = "Captured live subjects";

/// The section is hidden unless the topic or queue at `path` has a capture.
pub(super) async fn section(broker: &NodeReader<'_>, path: &str, delete_button: Html) -> Html {
    let content = match broker.get::<CaptureSpec>(&format!("{path}/capture")).await {
        Ok(capture) => facts(&capture, &delete_button),
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Html::default(),
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    live("capture", TITLE, &content)
}

fn facts(capture: &CaptureSpec, delete_button: &Html) -> Html {
    let patterns = html! {
        @for pattern in &capture.subjects { div { (notation::name(pattern)) } }
    };
    html! {
        dl {
            (format::fact("Patterns", &patterns))
            (format::fact("Acknowledges requests", &html! { (format::yes_or_no(capture.acknowledge)) }))
            div { dd { (delete_button) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_text() {
        let page = facts(&CaptureSpec::new(["<b>.>"]), &Html::default()).into_string();
        assert!(page.contains("&lt;b&gt;.&gt;"), "{page}");
    }
}
