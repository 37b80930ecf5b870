//! The health verdict and the list of problems.

use diagnosis::Finding;
use erased::SortErased as _;
use maud::{Html, html};

use super::inventory::{Health, Node};
use crate::ui::format::{self, Tone};

/// Number of problems that are visible without expanding the list.
const VISIBLE_PROBLEMS: usize = 6;
/// Maximum number of listed problems.
const MAX_PROBLEMS: usize = 200;

/// Renders the findings of `quartet doctor`, and adds the unhealthy nodes that they do not name.
pub(super) fn render(mut findings: Vec<Finding>, nodes: &[Node<'_>]) -> Html {
    let unnamed: Vec<Finding> = nodes.iter().filter_map(|node| of_node(node, &findings)).collect();
    findings.extend(unnamed);
    findings.sort_erased_by_key(|finding| (finding.inconclusive, !finding.grave));
    let skipped = findings.iter().filter(|finding| finding.inconclusive).count();
    let errors = findings.iter().filter(|finding| finding.grave && !finding.inconclusive).count();
    let warnings = findings.len() - errors - skipped;
    let (tone, title) = match (errors, skipped, warnings) {
        (1.., ..) => (Tone::Bad, "Unhealthy"),
        (0, 1.., _) => (Tone::Neutral, "Health unknown"),
        (0, 0, 1..) => (Tone::Warning, "Healthy, with warnings"),
        (0, 0, 0) => (Tone::Good, "Healthy"),
    };
    let healthy = nodes.iter().filter(|node| node.health == Health::Healthy).count();
    let mut summary = vec![format!("{healthy} of {} nodes healthy", nodes.len())];
    for (count, noun) in [(errors, "error"), (warnings, "warning"), (skipped, "skipped check")] {
        if count > 0 {
            summary.push(format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
        }
    }
    if findings.is_empty() {
        summary.push("no problems found".to_owned());
    }
    html! {
        (banner(tone, title, &summary.join(" · ")))
        @if !findings.is_empty() {
            ul.findings { @for finding in findings.iter().take(VISIBLE_PROBLEMS) { (item(finding)) } }
        }
        @if findings.len() > VISIBLE_PROBLEMS {
            details id="more-problems" {
                summary { (findings.len() - VISIBLE_PROBLEMS) " more" }
                ul.findings { @for finding in findings.iter().take(MAX_PROBLEMS).skip(VISIBLE_PROBLEMS) { (item(finding)) } }
            }
        }
        @if findings.len() > MAX_PROBLEMS {
            p.quiet { "Run " code { "quartet doctor" } " to see the other " (findings.len() - MAX_PROBLEMS) "." }
        }
    }
}

/// The verdict shown when the user lacks permission to run the checks.
pub(super) fn unknown(reason: &str) -> Html {
    banner(Tone::Neutral, "Health unknown", reason)
}

fn banner(tone: Tone, title: &str, summary: &str) -> Html {
    html! { div.verdict.(tone.class()) { strong data-testid="verdict" { (title) } " " span { (summary) } } }
}

fn item(finding: &Finding) -> Html {
    let badge = match finding {
        Finding { inconclusive: true, .. } => format::badge(Tone::Neutral, "skipped"),
        Finding { grave: true, .. } => format::badge(Tone::Bad, "error"),
        Finding { .. } => format::badge(Tone::Warning, "warning"),
    };
    html! {
        li data-testid="problem" {
            (badge)
            div {
                span.what { (finding.what) } " "
                span.quiet {
                    // Remedies mark commands with backticks.
                    @for (index, part) in finding.then.split('`').enumerate() {
                        @if index % 2 == 1 { code { (part) } } @else { (part) }
                    }
                }
            }
        }
    }
}

/// `quartet doctor` has no roster and may be unable to reach the nodes, so it reports a node as down
/// only after the gateway or the node's cluster has noticed.
fn of_node(node: &Node<'_>, findings: &[Finding]) -> Option<Finding> {
    let Node { service, name, note, .. } = node;
    let finding = match node.health {
        Health::Healthy | Health::Unknown => return None,
        Health::Down => {
            Finding::error(format!("{service} {name} is down"), "Start it, or check its log.")
        }
        Health::Degraded => Finding::warning(format!("{service} {name}: {note}"), "Check its log."),
    };
    // A warning about the node does not replace an error.
    let mut comparable = findings.iter().filter(|other| other.grave || !finding.grave);
    let is_reported = comparable.any(|other| is_about(other, node));
    (!is_reported).then_some(finding)
}

/// Returns true if `finding` names the node or its URL, or quotes the cause of its degradation.
fn is_about(finding: &Finding, node: &Node<'_>) -> bool {
    let mut words = finding.what.split([' ', ',']).map(|word| word.trim_end_matches(':'));
    if words.any(|word| word == node.name || (!word.is_empty() && word == node.url())) {
        return true;
    }
    let cause = node.note.rsplit(": ").next().unwrap_or(&node.note);
    node.health == Health::Degraded && finding.what.contains(cause)
}
