//! Joins the pages of a list for `--output json`.

use serde_json::Value;

use crate::output::{Output, Table};

/// The pages of a list, as the document that a single page with all items would be.
pub(super) struct Pages {
    /// The field that has the items.
    field: &'static str,
    items: Vec<Value>,
    last_page: Value,
}

impl Pages {
    pub(super) const fn new(field: &'static str) -> Self {
        Self { field, items: Vec::new(), last_page: Value::Null }
    }

    pub(super) fn add(&mut self, mut page: Value) {
        if let Some(Value::Array(items)) = page.get_mut(self.field) {
            self.items.append(items);
        }
        self.last_page = page;
    }

    /// Prints the joined document, or `table`.
    pub(super) fn print(mut self, output: Output, table: &Table) -> anyhow::Result<()> {
        if output == Output::Table {
            table.print();
            return Ok(());
        }
        if let Some(items) = self.last_page.get_mut(self.field) {
            *items = self.items.into();
        }
        output.json(&self.last_page)
    }
}
