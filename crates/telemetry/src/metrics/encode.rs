//! The OpenMetrics and Prometheus text exposition formats.

use std::fmt::Write as _;

use prometheus_client::encoding::text;
use prometheus_client::registry::Registry;

use super::Alias;

/// The exposition format of a scrape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// OpenMetrics 1.0, with exemplars.
    OpenMetrics,
    /// The Prometheus text format 0.0.4, without exemplars.
    Prometheus,
}

impl Format {
    /// Negotiates the format from an `Accept` header. It is OpenMetrics unless only plain text is
    /// accepted, so that curl shows exemplars too.
    #[must_use]
    pub fn for_accept(accept: &str) -> Self {
        let plain_only = accept.contains("text/plain")
            && !accept.contains("application/openmetrics-text")
            && !accept.contains("*/*;q=1");
        if plain_only { Self::Prometheus } else { Self::OpenMetrics }
    }

    /// The `Content-Type` of the text.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

pub(super) fn encode(registry: &Registry, aliases: &[Alias], format: Format) -> String {
    let mut text = String::new();
    text::encode_registry(&mut text, registry).expect("writing to a string does not fail");
    let mut end = String::new();
    aliases.iter().for_each(|alias| alias.encode(&text, &mut end));
    text.extend([&end, "# EOF\n"]);
    match format {
        Format::OpenMetrics => text,
        Format::Prometheus => to_prometheus(&text),
    }
}

/// Converts OpenMetrics to the Prometheus format, which has `_total` in a counter's metadata and
/// has no `info` type, exemplars or end marker.
fn to_prometheus(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = None;
    for line in open_metrics.lines().filter(|line| *line != "# EOF") {
        if line.starts_with("# HELP ") {
            help = Some(line);
        } else if let Some(meta) = line.strip_prefix("# TYPE ") {
            let (name, kind) = meta.split_once(' ').unwrap_or((meta, "untyped"));
            let (suffix, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                kind => ("", kind),
            };
            if let Some((_, description)) = help.take().and_then(|help| help.split_once(name)) {
                let _ = writeln!(text, "# HELP {name}{suffix}{description}");
            }
            let _ = writeln!(text, "# TYPE {name}{suffix} {kind}");
        } else if !line.starts_with("# UNIT ") {
            let sample = line.split_once(" # {").map_or(line, |(sample, _exemplar)| sample);
            text.push_str(sample);
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_negotiated_from_accept_header() {
        assert_eq!(Format::for_accept("*/*"), Format::OpenMetrics);
        assert_eq!(Format::for_accept(""), Format::OpenMetrics);
        assert_eq!(Format::for_accept("text/plain;version=0.0.4"), Format::Prometheus);
        let prometheus = "application/openmetrics-text;version=1.0.0,text/plain;q=0.3,*/*;q=0.2";
        assert_eq!(Format::for_accept(prometheus), Format::OpenMetrics);
    }

    #[test]
    fn prometheus_format_has_total_suffix_and_no_exemplars() {
        let open_metrics = "# HELP orders Orders.\n# TYPE orders counter\norders_total 3\n\
            # HELP wait Wait.\n# TYPE wait histogram\nwait_bucket{le=\"1.0\"} 1 # {trace_id=\"ab\"} 0.5\n# EOF\n";
        assert_eq!(
            to_prometheus(open_metrics),
            "# HELP orders_total Orders.\n# TYPE orders_total counter\norders_total 3\n\
             # HELP wait Wait.\n# TYPE wait histogram\nwait_bucket{le=\"1.0\"} 1\n"
        );
    }
}
