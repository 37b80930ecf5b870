//! The nodes of all services as a picture: who leads, who is well.

use maud::{Markup, html};

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Well,
    /// It answers, and something is wrong.
    Ill,
    /// It does not answer.
    Silent,
}

impl Health {
    const fn name(self) -> &'static str {
        match self {
            Self::Well => "healthy",
            Self::Ill => "degraded",
            Self::Silent => "unreachable",
        }
    }
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Dot {
    pub(super) name: String,
    /// It leads, or is the primary.
    pub(super) leads: bool,
    pub(super) health: Health,
    /// What else is to say.
    pub(super) note: String,
}

const WIDTH: usize = 640;
/// Between the nodes of a service, and above the first.
const STEP: usize = 44;

/// The gateway on the left, and a column for each service.
pub(super) fn map(gateway: &str, services: &[(&str, &[Dot])]) -> Markup {
    let tallest = services.iter().map(|(_, dots)| dots.len()).max().unwrap_or(0).max(1);
    let height = (tallest + 1) * STEP;
    let middle = height / 2 + STEP / 4;
    let column = |at: usize| 200 + at * 160;
    html! {
        svg.map viewBox={ "0 0 " (WIDTH) " " (height) } role="img" aria-label="Nodes and leaders" {
            @for (at, (_, dots)) in services.iter().enumerate() {
                @for number in 0..dots.len() {
                    line x1="60" y1=(middle) x2=(column(at)) y2=(y(number)) {}
                }
            }
            circle.healthy cx="60" cy=(middle) r="14" { title { "This gateway" } }
            text x="60" y=(middle + 30) text-anchor="middle" { (gateway) }
            @for (at, (service, dots)) in services.iter().enumerate() {
                text.service x=(column(at)) y="16" text-anchor="middle" { (service) }
                @for (number, dot) in dots.iter().enumerate() {
                    g data-testid={ "node-" (dot.name) } {
                        title { (dot.name) ": " (dot.health.name()) @if dot.leads { ", leader" } ". " (dot.note) }
                        @if dot.leads { circle.leads cx=(column(at)) cy=(y(number)) r="14" {} }
                        circle.(dot.health.name()) cx=(column(at)) cy=(y(number)) r="9" {}
                        text x=(column(at)) y=(y(number) + 26) text-anchor="middle" { (dot.name) }
                    }
                }
            }
        }
    }
}

fn y(number: usize) -> usize {
    number * STEP + STEP - 4
}
