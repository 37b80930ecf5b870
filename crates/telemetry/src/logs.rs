//! The `tracing` subscriber: log lines on standard error, and the span export layer.
//!
//! A separate thread writes the lines, so a slow terminal does not block requests.

use std::fmt;
use std::io::{self, Write};

use opentelemetry_sdk::trace::SdkTracer;
use tracing::Dispatch;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry};

use crate::escape;
use crate::settings::InitError;
use crate::trace::bridge::{self, ApplicationTracer};
use crate::trace::{self, Sampler, TraceContext};

/// Capacity of the writer's queue. Further lines are dropped.
const MAX_WAITING_LINES: usize = 16 * 1024;

/// Starts the logging of a service and, with a tracer, span recording. A process that already has a
/// global subscriber keeps it for its log lines.
pub(crate) fn init(
    levels: Targets,
    json: bool,
    tracer: Option<(SdkTracer, Sampler)>,
) -> WorkerGuard {
    let (lines, guard) = line_layer(levels.clone(), json);
    let subscriber = tracing_subscriber::registry().with(lines);
    match tracer {
        Some((tracer, sampler)) => {
            let subscriber = subscriber.with(trace::export_layer(tracer, levels));
            trace::install(Dispatch::new(subscriber), sampler);
        }
        None => drop(subscriber.try_init()),
    }
    guard
}

/// Installs the subscriber of an application. Returns `None` if the application already has one.
pub(crate) fn init_application(
    levels: Targets,
    json: bool,
    tracer: ApplicationTracer,
) -> Option<WorkerGuard> {
    if bridge::has_subscriber() {
        ApplicationTracer::join_existing_subscriber();
        return None;
    }
    let (lines, guard) = line_layer(levels.clone(), json);
    let subscriber = tracing_subscriber::registry().with(lines).with(tracer.layer(levels));
    // This also forwards the records of the `log` crate, and fails if those have another logger.
    drop(subscriber.try_init());
    bridge::omit_trace_id_field();
    log_panics();
    Some(guard)
}

/// Logs each panic within a trace. The message of the standard hook has no trace ID.
fn log_panics() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if bridge::logged_context().is_some() {
            // The message can quote a payload, so the event belongs to no span.
            tracing::error!(parent: None, reason = %panic, "task panicked");
        }
        previous_hook(panic);
    }));
}

/// The layer that writes log lines to standard error.
fn line_layer(levels: Targets, json: bool) -> (impl Layer<Registry> + Send + Sync, WorkerGuard) {
    let (writer, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(MAX_WAITING_LINES).finish(io::stderr());
    let lines = tracing_subscriber::fmt::layer().with_writer(move || TraceIdWriter(writer.clone()));
    let lines = if json {
        lines.json().flatten_event(true).boxed()
    } else {
        let is_terminal = io::IsTerminal::is_terminal(&io::stderr());
        lines.fmt_fields(EscapedFields).with_ansi(is_terminal).boxed()
    };
    // Lines name their span by ID, so that they look the same whether or not it is sampled.
    (lines.with_filter(levels.with_target(bridge::TARGET, LevelFilter::OFF)), guard)
}

/// Parses the log filter. It uses `Targets`, because `EnvFilter` takes a lock on every span. The
/// SDK's own log lines are off unless `OTEL_LOG_LEVEL` is set; this crate logs export failures
/// once, with a remedy.
pub(crate) fn filter(level: &str, sdk_level: Option<LevelFilter>) -> Result<Targets, InitError> {
    let rejected = || InitError::LogLevel { level: level.to_owned() };
    // A misspelled level would be parsed as a module name and would disable all other logging.
    let mut words = level.split(',').filter(|part| !part.contains('='));
    if !words.all(|word| word.trim().parse::<LevelFilter>().is_ok()) {
        return Err(rejected());
    }
    let filter: Targets = level.parse().map_err(|_error| rejected())?;
    let default_level = filter.default_level().unwrap_or(LevelFilter::OFF);
    let defaults = [
        ("opentelemetry", "opentelemetry", sdk_level.unwrap_or(LevelFilter::OFF)),
        // h2 warns of the late response to a ping that the listener sent on a parked connection.
        ("h2", "h2::proto::ping_pong", LevelFilter::OFF),
        // The replica's engine reports each of its checkpoints.
        ("lsm_tree", "lsm_tree::tree::ingest", default_level.min(LevelFilter::WARN)),
    ];
    let is_set = |library| filter.iter().any(|(target, _)| target.starts_with(library));
    let unset = defaults.into_iter().filter(|(library, ..)| !is_set(*library));
    Ok(filter.clone().with_targets(unset.map(|(_, target, level)| (target, level))))
}

/// Formats the message and fields of a text line with control characters escaped. The default format
/// writes `Display` values and line breaks unchanged, and many values come from clients or other servers.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// A log writer that appends the current trace ID and span ID to each text or JSON line.
///
/// The subscriber writes each line in one call, during the poll in which the event occurred. The IDs
/// come from the task's context because a request that is not sampled has no `tracing` span.
#[derive(Debug)]
pub struct TraceIdWriter<W>(W);

impl<W> TraceIdWriter<W> {
    /// Wraps the writer of a `tracing_subscriber::fmt` layer, such as `std::io::stderr()`.
    pub const fn new(writer: W) -> Self {
        Self(writer)
    }
}

impl<W: Write> Write for TraceIdWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(TraceContext { trace_id, span_id, .. }) = bridge::logged_context() else {
            return self.0.write(line);
        };
        let mut extended = line.to_vec();
        if extended.ends_with(b"}\n") && extended.starts_with(b"{") {
            extended.truncate(extended.len() - 2);
            writeln!(extended, r#","span_id":"{span_id}","trace_id":"{trace_id}"}}"#)?;
        } else if extended.ends_with(b"\n") {
            // An event that ends with its own `trace_id` field gets the ID only once.
            let own_field = format!(" trace_id={trace_id}\n");
            let suffix_len = if line.ends_with(own_field.as_bytes()) { own_field.len() } else { 1 };
            extended.truncate(line.len() - suffix_len);
            writeln!(extended, " span_id={span_id} trace_id={trace_id}")?;
        }
        self.0.write_all(&extended)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Validates a log filter as [`init`](crate::init()) does.
pub fn check_level(level: &str) -> Result<(), InitError> {
    filter(level, None).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::WithContext as _;

    #[test]
    fn invalid_log_level_is_rejected() {
        check_level("info").unwrap();
        check_level("info,hyper=warn").unwrap();
        assert!(check_level("info,hyper=loud").is_err());
        assert!(check_level("loud").is_err());
    }

    #[test]
    fn muted_library_logs_only_if_filter_names_it() {
        for (library, target) in
            [("h2", "h2::proto::ping_pong"), ("opentelemetry", "opentelemetry")]
        {
            let logs = |level: &str| {
                filter(level, None).unwrap().would_enable(target, &tracing::Level::WARN)
            };
            assert!(!logs("info") && logs(&format!("info,{library}=warn")), "{library}");
        }
    }

    #[test]
    fn control_characters_in_text_line_are_escaped() {
        let (mut reader, writer) = io::pipe().unwrap();
        let lines = tracing_subscriber::fmt::layer().with_writer(std::sync::Mutex::new(writer));
        let lines = lines.fmt_fields(EscapedFields).with_ansi(false);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            tracing::warn!(reason = %"a\u{1b}[2J\nb\u{202e}", "check failed");
        });
        let mut line = String::new();
        io::BufRead::read_line(&mut io::BufReader::new(&mut reader), &mut line).unwrap();
        assert!(line.ends_with("check failed reason=a\\u001b[2J\\nb\\u202e\n"), "{line}");
    }

    #[tokio::test]
    async fn line_logged_during_request_has_trace_id_and_span_id() {
        let context = TraceContext::random();
        let write = |line: &str| {
            let mut written = TraceIdWriter(Vec::new());
            written.write_all(line.as_bytes()).unwrap();
            String::from_utf8(written.0).unwrap()
        };
        assert_eq!(write("INFO started\n"), "INFO started\n");
        let (text, json) = async { (write("INFO failed\n"), write("{\"level\":\"INFO\"}\n")) }
            .with_context(context)
            .await;
        let id = context.trace_id;
        let span = context.span_id;
        assert_eq!(text, format!("INFO failed span_id={span} trace_id={id}\n"));
        let own_field = format!("WARN failed trace_id={id}\n");
        let written = async { write(&own_field) }.with_context(context).await;
        assert_eq!(written, format!("WARN failed span_id={span} trace_id={id}\n"));
        assert_eq!(
            json,
            format!("{{\"level\":\"INFO\",\"span_id\":\"{span}\",\"trace_id\":\"{id}\"}}\n")
        );
    }
}
