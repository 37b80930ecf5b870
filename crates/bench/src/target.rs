//! Performance targets: a limit, the measured value and the verdict.

use cli::output::{Table, say};
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Target {
    /// Identifies the target in JSON output. Scripts match on it, so it must not change.
    #[serde(rename = "what")]
    id: String,
    #[serde(rename = "wanted")]
    limit: String,
    measured: String,
    pub(crate) met: bool,
    /// Name shown in the table, if it differs from `id`.
    #[serde(skip)]
    label: Option<String>,
}

impl Target {
    pub(crate) fn new(id: &str, limit: String, measured: String, met: bool) -> Self {
        Self { id: id.to_owned(), limit, measured, met, label: None }
    }

    /// Sets the name shown in the table.
    pub(crate) fn labelled(self, label: impl Into<String>) -> Self {
        Self { label: Some(label.into()), ..self }
    }

    /// Replaces the text of the measured value.
    pub(crate) fn measured_as(self, measured: String) -> Self {
        Self { measured, ..self }
    }

    fn cells(&self) -> [String; 4] {
        let name = self.label.as_ref().unwrap_or(&self.id);
        let verdict = if self.met { "met" } else { "MISSED" };
        [name.clone(), self.limit.clone(), self.measured.clone(), verdict.to_owned()]
    }
}

/// Returns the target for an event that must never occur.
pub(crate) fn zero(id: &str, count: u64) -> Target {
    Target::new(id, "0".to_owned(), count.to_string(), count == 0)
}

pub(crate) fn at_least(id: &str, limit: f64, value: f64, unit: &str) -> Target {
    let measured = format!("{value:.2} {unit}");
    Target::new(id, format!("at least {limit} {unit}"), measured, value >= limit)
}

pub(crate) fn at_most(id: &str, limit: f64, value: f64, unit: &str) -> Target {
    Target::new(id, format!("at most {limit} {unit}"), format!("{value:.2} {unit}"), value <= limit)
}

/// Returns a strict upper limit. The value is shown with `digits` decimal places.
pub(crate) fn below(id: &str, limit: f64, value: f64, unit: &str, digits: usize) -> Target {
    let measured = format!("{value:.digits$} {unit}");
    Target::new(id, format!("below {limit} {unit}"), measured, value < limit)
}

pub(crate) fn print(targets: &[Target]) {
    if targets.is_empty() {
        return;
    }
    let mut table = Table::new(["CHECK", "TARGET", "MEASURED", "RESULT"]);
    targets.iter().for_each(|target| table.row(target.cells()));
    say!("");
    table.print();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn target_with_label_shows_it_in_table_and_keeps_json_identifier() {
        let target = zero("identifier", 2).labelled("stale reads");
        assert_eq!(target.cells(), ["stale reads", "0", "2", "MISSED"]);
        assert_eq!(
            serde_json::to_value(&target).unwrap(),
            json!({ "what": "identifier", "wanted": "0", "measured": "2", "met": false })
        );
    }

    #[test]
    fn target_without_label_shows_identifier_in_table() {
        assert_eq!(zero("writes lost", 0).cells(), ["writes lost", "0", "0", "met"]);
    }
}
