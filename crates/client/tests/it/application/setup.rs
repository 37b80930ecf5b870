//! The ways in which an application sets up `tracing`. A subscriber is global, so each test that
//! installs one runs in a child process.

use std::process::Command;

use client::app::{TraceIdWriter, Tracing, init_tracing, tracing_layer};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tokio::net::TcpListener;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt, registry};

use super::collector::Collector;
use super::serve;

/// Set in the child process to the address of its collector.
const COLLECTOR: &str = "TEST_COLLECTOR";

#[derive(Clone, Copy, Debug)]
pub(super) enum Setup {
    /// `init_tracing`, with these variables.
    Init(&'static [(&'static str, &'static str)]),
    /// The application's subscriber with `tracing_layer` and `TraceIdWriter`.
    ExportLayer,
    /// A subscriber that only logs, followed by `init_tracing`.
    LogOnlySubscriber,
    /// The application's subscriber and tracer provider, and no call of this crate.
    OwnProvider(Provider),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Provider {
    pub(super) filter: &'static str,
    pub(super) activates_context: bool,
    pub(super) samples: bool,
}

impl Provider {
    pub(super) const DEFAULT: Self =
        Self { filter: "info", activates_context: true, samples: true };
}

impl Setup {
    /// Runs the calling test again in a child process, which calls `scenario`. Returns the child's log
    /// in the parent, and `None` in the child.
    pub(super) fn run(self, scenario: impl AsyncFnOnce(Collector)) -> Option<String> {
        let Some(address) = std::env::var_os(COLLECTOR) else { return Some(self.run_child()) };
        let collector = Collector::default();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind(address.to_str().unwrap())).unwrap();
        let _runtime = runtime.enter();
        let _server = serve(listener, collector.router());
        let _tracing = self.install(&collector);
        runtime.block_on(scenario(collector));
        None
    }

    fn run_child(self) -> String {
        let address = testkit::free_address();
        let test = std::thread::current().name().unwrap().to_owned();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", &test, "--nocapture"])
            .env(COLLECTOR, address.to_string())
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{address}"))
            .env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json")
            .env("OTEL_BSP_SCHEDULE_DELAY", "20")
            .env_remove("RUST_LOG");
        if let Self::Init(variables) = self {
            command.envs(variables.iter().copied());
        }
        let output = command.output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr).into_owned();
        let summary = String::from_utf8_lossy(&output.stdout);
        assert!(summary.contains("ok. 1 passed"), "{summary}\n{log}");
        log
    }

    fn install(self, collector: &Collector) -> Option<Tracing> {
        let info: Targets = "info".parse().unwrap();
        match self {
            Self::Init(_) => Some(init_tracing("shop").unwrap()),
            Self::ExportLayer => {
                let (spans, tracing) = tracing_layer("shop").unwrap();
                let writer = || TraceIdWriter::new(std::io::stderr());
                let lines = fmt::layer().json().with_span_list(false).with_writer(writer);
                registry().with(spans).with(lines.with_filter(info)).init();
                Some(tracing)
            }
            Self::LogOnlySubscriber => {
                fmt().with_ansi(false).with_writer(std::io::stderr).init();
                Some(init_tracing("shop").unwrap())
            }
            Self::OwnProvider(Provider { filter, activates_context, samples }) => {
                let sampler = if samples { Sampler::AlwaysOn } else { Sampler::AlwaysOff };
                let provider = SdkTracerProvider::builder()
                    .with_sampler(Sampler::ParentBased(Box::new(sampler)))
                    .with_span_processor(collector.clone())
                    .build();
                let spans = tracing_opentelemetry::layer()
                    .with_tracer(provider.tracer("shop"))
                    .with_context_activation(activates_context);
                let lines = fmt::layer().with_ansi(false).with_writer(std::io::stderr);
                registry().with(filter.parse::<Targets>().unwrap()).with(spans).with(lines).init();
                None
            }
        }
    }
}
