//! A bar, and whether it was met.

use serde::Serialize;

use cli::output::Table;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Bar {
    /// Identifies the target in JSON output. Scripts match on it, so it must not change.
    pub(crate) what: String,
    pub(crate) wanted: String,
    pub(crate) measured: String,
    pub(crate) met: bool,
    /// Name shown in the table, if it differs from `what`.
    #[serde(skip)]
    pub(crate) label: Option<String>,
}

impl Bar {
    /// Sets the name shown in the table.
    pub(crate) fn labelled(self, label: impl Into<String>) -> Self {
        Self { label: Some(label.into()), ..self }
    }

    fn cells(&self) -> [String; 4] {
        let name = self.label.as_ref().unwrap_or(&self.what);
        let verdict = if self.met { "met" } else { "MISSED" };
        [name.clone(), self.wanted.clone(), self.measured.clone(), verdict.to_owned()]
    }
}

/// Of something that may not happen.
pub(crate) fn none(what: &str, count: u64) -> Bar {
    Bar {
        what: what.to_owned(),
        wanted: "0".to_owned(),
        measured: count.to_string(),
        met: count == 0,
        label: None,
    }
}

pub(crate) fn print(bars: &[Bar]) {
    let mut table = Table::new(["CHECK", "TARGET", "MEASURED", "RESULT"]);
    for bar in bars {
        table.row(bar.cells());
    }
    table.print();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn target_with_label_shows_it_in_table_and_keeps_json_identifier() {
        let bar = none("identifier", 2).labelled("stale reads");
        assert_eq!(bar.cells(), ["stale reads", "0", "2", "MISSED"]);
        assert_eq!(
            serde_json::to_value(&bar).unwrap(),
            json!({ "what": "identifier", "wanted": "0", "measured": "2", "met": false })
        );
    }

    #[test]
    fn target_without_label_shows_identifier_in_table() {
        assert_eq!(none("writes lost", 0).cells(), ["writes lost", "0", "0", "met"]);
    }
}
