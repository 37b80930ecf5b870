//! Exposes a metric under a second name, for the dashboards of another product.

use std::fmt::Write as _;

/// A second name of a metric.
#[derive(Clone, Debug)]
pub struct Alias {
    source: &'static str,
    name: &'static str,
    /// The name of a label in the source and in the alias.
    label: Option<(&'static str, &'static str)>,
}

impl Alias {
    /// Creates the alias `name` of the metric `source`. The names of counters omit `_total`.
    #[must_use]
    pub const fn new(source: &'static str, name: &'static str) -> Self {
        Self { source, name, label: None }
    }

    /// Gives the label `source` the name `name` in the alias.
    #[must_use]
    pub const fn with_label(self, source: &'static str, name: &'static str) -> Self {
        Self { label: Some((source, name)), ..self }
    }

    /// Appends the alias to `output` if the OpenMetrics text has its source.
    pub(super) fn encode(&self, text: &str, output: &mut String) {
        let Self { source, name, label } = self;
        let Some(start) = text.find(&format!("# TYPE {source} ")) else { return };
        let mut lines = text[start..].lines();
        let kind = lines.next().and_then(|line| line.rsplit(' ').next()).unwrap_or_default();
        let suffix = if kind == "counter" { "_total" } else { "" };
        let _ = writeln!(output, "# HELP {name} Same as {source}{suffix}.\n# TYPE {name} {kind}");
        let label = label.map(|(from, to)| (format!("{from}=\""), format!("{to}=\"")));
        for sample in lines.map_while(|line| line.strip_prefix(source)) {
            let _ = match &label {
                Some((from, to)) => writeln!(output, "{name}{}", sample.replacen(from, to, 1)),
                None => writeln!(output, "{name}{sample}"),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Format, Registry};

    #[test]
    fn alias_repeats_the_series_of_its_source_only() {
        let registry = Registry::default();
        registry.counters("sent", "Sent.", &["peer"]).with(&["a"]).add(3);
        registry.counter("sent_frames", "Frames.").inc();
        registry.alias(Alias::new("sent", "other_sent").with_label("peer", "To"));
        registry.alias(Alias::new("absent", "other_absent"));
        let expected = "# HELP other_sent Same as sent_total.\n# TYPE other_sent counter\n\
                        other_sent_total{To=\"a\"} 3\n# EOF\n";
        let text = registry.encode(Format::OpenMetrics);
        assert!(text.ends_with(expected), "{text}");
    }
}
