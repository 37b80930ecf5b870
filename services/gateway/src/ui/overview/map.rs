//! The topology map: one tree per service, joined by a line along the top.
//!
//! **Invariant:** no line crosses a label. Lines run only above [`HEADING_Y`] and left of
//! [`DOT_X`]; labels are only below and to the right of them. The drawing is not scaled, so this
//! holds for every number of nodes and every screen width.

use diagnosis::SERVICES;
use maud::{Html, html};

use super::inventory::{Health, Node};

/// Positions, in CSS pixels.
const BUS_Y: usize = 2;
const TRUNK_X: usize = 6;
const DOT_X: usize = 32;
const LABEL_X: usize = 50;
const HEADING_Y: usize = 28;
const FIRST_ROW_Y: usize = 58;
const ROW_HEIGHT: usize = 42;
/// Longest name that fits the narrowest column.
const MAX_NAME_CHARS: usize = 24;

pub(super) fn render(nodes: &[Node<'_>]) -> Html {
    html! {
        div.topology {
            @for service in SERVICES {
                (tree(service, &nodes.iter().filter(|node| node.service == service).collect::<Vec<_>>()))
            }
        }
    }
}

fn tree(service: &str, nodes: &[&Node<'_>]) -> Html {
    let row_y = |row: usize| FIRST_ROW_Y + row * ROW_HEIGHT;
    let last_y = row_y(nodes.len().saturating_sub(1));
    let healthy = nodes.iter().filter(|node| node.health == Health::Healthy).count();
    html! {
        svg.map width="100%" height=(last_y + ROW_HEIGHT * 3 / 4) role="img" aria-label={ "Nodes of the " (service) " service" } {
            line x1="0" y1=(BUS_Y) x2="100%" y2=(BUS_Y) {}
            line x1=(TRUNK_X) y1=(BUS_Y) x2=(TRUNK_X) y2=(last_y) {}
            text.service x=(DOT_X - 12) y=(HEADING_Y) { (service) tspan.detail dx="8" { (healthy) "/" (nodes.len()) } }
            @if nodes.is_empty() { text.detail x=(DOT_X - 12) y=(last_y + 4) { "no nodes" } }
            @for (row, node) in nodes.iter().enumerate() { (leaf(node, row_y(row))) }
        }
    }
}

fn leaf(node: &Node<'_>, y: usize) -> Html {
    let class = if node.health == Health::Down { "unreachable" } else { node.health.label() };
    let role = if node.service == "replica" { " · primary" } else { " · leader" };
    html! {
        g data-testid={ "node-" (node.name) } {
            title { (node.name) ": " (node.health.label()) @if !node.note.is_empty() { "; " (node.note) } }
            line x1=(TRUNK_X) y1=(y) x2=(DOT_X) y2=(y) {}
            @if node.is_leader() { circle.leads cx=(DOT_X) cy=(y) r="11" {} }
            circle.(class) cx=(DOT_X) cy=(y) r="7" {}
            text x=(LABEL_X) y=(y - 3) { (shortened(&node.name)) }
            text.detail.down[node.health == Health::Down] x=(LABEL_X) y=(y + 14) { (node.health.label()) @if node.is_leader() { (role) } }
        }
    }
}

/// Removes the middle of a long name. The names of a service usually differ at their end.
fn shortened(name: &str) -> String {
    let characters: Vec<char> = name.chars().collect();
    if characters.len() <= MAX_NAME_CHARS {
        return name.to_owned();
    }
    let kept = (MAX_NAME_CHARS - 1) / 2;
    characters[..kept].iter().chain(&['…']).chain(&characters[characters.len() - kept..]).collect()
}
