//! `main` of every service.

use std::io::Write as _;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use telemetry::metrics::Registry;
use telemetry::{Settings, Telemetry, register_process_metrics};
use tokio::runtime::{Builder, Runtime};

use super::banner::announce;
use super::flags::{self, Invocation, Task};
use super::healthcheck;
use super::manual;
use super::notify::notify;
use super::preflight::{self, Target};
use super::signals::Signals;
use crate::VERSION;
use crate::clock::Clock;
use crate::config::{self, Base, Loaded, LogFormat, ServiceConfig, ServiceInfo, Setting, Sources};
use crate::context::{Context, Service, StartError};
use crate::problem::chain;
use crate::process::allocator;
use crate::server::{self, Server, Sockets};
use crate::write_batching;

/// The command line or the settings cannot be used.
const USAGE: u8 = 2;

/// Blocking threads are for disk reads and name lookups; more would only queue at the disk.
const MAX_BLOCKING_THREADS: usize = 64;

/// Runs a service until a signal, or until it cannot go on. The exit code is 0 after a drain, 1 if
/// the service failed, and 2 if it was not given what it needs.
pub fn run<C, F, Fut>(start: F) -> ExitCode
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    run_given(Given::to_process(), start)
}

/// What a process was given to start with.
#[derive(Clone, Debug)]
pub struct Given {
    /// The program's name first.
    pub arguments: Vec<String>,
    /// Names and values of the variables that are text.
    pub environment: Vec<(String, String)>,
}

impl Given {
    /// Of this process.
    #[must_use]
    pub fn to_process() -> Self {
        let variables = std::env::vars_os();
        let variables =
            variables.filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        let arguments = std::env::args_os();
        Self {
            arguments: arguments.map(|text| text.to_string_lossy().into_owned()).collect(),
            environment: variables.collect(),
        }
    }
}

/// As [`run`], for a service that reads its command line before.
pub fn run_given<C, F, Fut>(given: Given, start: F) -> ExitCode
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    let Given { arguments, environment } = given;
    let mut command = flags::command(C::SERVICE, C::HELP, C::subcommands());
    if C::FORCE_NEW_CLUSTER {
        command = flags::with_force_new_cluster(command);
    }
    let (task, sources) = match parse_or_finish(command, arguments, &environment) {
        ControlFlow::Continue(parsed) => parsed,
        ControlFlow::Break(code) => return code,
    };
    let mut warnings = config::variable_warnings::<C>(&environment);
    let Loaded { config, effective } = match config::load::<C>(sources) {
        Ok(loaded) => loaded,
        Err(error) => {
            print_warnings(C::SERVICE, &warnings);
            return complain(C::SERVICE, &error, USAGE);
        }
    };
    warnings.extend(config::setting_warnings(&config, &effective));
    let launch = Launch { info: ServiceInfo::of(&config), environment, warnings };
    match task {
        Task::CheckConfig(target) => launch.check_config(config.check_files(), target, &effective),
        Task::Healthcheck => ask(&launch.info.base),
        Task::Serve => {
            let service_files = config.check_files();
            let start: Start<'_> =
                Box::new(move |context| Box::pin(start(context.with_config(Arc::new(config)))));
            launch.serve(service_files, start)
        }
    }
}

/// A service's start function without its types. Everything below is compiled once, in this crate.
type Start<'a> =
    Box<dyn FnOnce(Context<ServiceInfo>) -> LocalBoxFuture<'a, Result<Service, StartError>> + 'a>;

/// Parses the command line, and executes the commands that need no settings.
fn parse_or_finish(
    command: clap::Command,
    arguments: Vec<String>,
    environment: &[(String, String)],
) -> ControlFlow<ExitCode, (Task, Sources)> {
    let output = match flags::parse(&command, arguments, environment) {
        Ok(Invocation::Run(task, sources)) => return ControlFlow::Continue((task, sources)),
        Ok(Invocation::Man) => manual::man_page(&command).expect("writing to memory cannot fail"),
        Ok(Invocation::Completion(shell)) => manual::completion_script(command, shell),
        Err(error) => {
            let _ = error.print();
            return ControlFlow::Break(ExitCode::from(error.exit_code().clamp(0, 255) as u8));
        }
    };
    say(&output);
    ControlFlow::Break(ExitCode::SUCCESS)
}

/// The last words of a process that cannot start or go on.
fn complain(service: &str, error: &(dyn std::error::Error + 'static), code: u8) -> ExitCode {
    telemetry::note!("quartet-{service}: {}", chain(error));
    ExitCode::from(code)
}

fn print_warnings(service: &str, warnings: &[String]) {
    for warning in warnings {
        telemetry::note!("quartet-{service}: warning: ignoring {warning}");
    }
}

/// To standard output. A reader that has gone (`| head`) is not an error.
fn say(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn ask(Base { listen, tls, .. }: &Base) -> ExitCode {
    match healthcheck::ask(*listen, tls.is_on()) {
        Ok(Ok(answer)) => {
            say(&format!("{answer}\n"));
            ExitCode::SUCCESS
        }
        Ok(Err(answer)) => {
            telemetry::note!("{answer}");
            ExitCode::FAILURE
        }
        Err(error) => {
            telemetry::note!("cannot query {listen}/readyz: {error}; is the service running?");
            ExitCode::FAILURE
        }
    }
}

/// The validated settings and the environment of a process that is about to start.
struct Launch {
    info: ServiceInfo,
    environment: Vec<(String, String)>,
    /// About `QUARTET_*` variables that name no setting, and settings that have no effect.
    warnings: Vec<String>,
}

impl Launch {
    fn variable(&self, name: &str) -> Option<String> {
        self.environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone())
    }

    /// An `OTEL_*` variable. The setting `telemetry.otlp_protocol` is the default of its variable.
    fn otel_variable(&self, name: &str) -> Option<String> {
        let is_protocol = name == "OTEL_EXPORTER_OTLP_PROTOCOL";
        let value = self.variable(name).filter(|value| !value.trim().is_empty());
        value.or_else(|| is_protocol.then(|| self.info.base.telemetry.otlp_protocol.clone()))
    }

    fn check_config(
        &self,
        service_files: Result<(), StartError>,
        target: Target,
        effective: &[Setting],
    ) -> ExitCode {
        print_warnings(self.info.service, &self.warnings);
        let checked =
            telemetry::check(&telemetry_settings(&self.info), &|name| self.otel_variable(name))
                .map_err(StartError::from_error)
                .and_then(|()| preflight::check(&self.info, service_files, target));
        if let Err(error) = checked {
            return complain(self.info.service, &error, USAGE);
        }
        say(&config::show(effective));
        ExitCode::SUCCESS
    }

    fn serve(self, service_files: Result<(), StartError>, start: Start<'_>) -> ExitCode {
        let service = self.info.service;
        let metrics = Registry::default();
        let settings = telemetry_settings(&self.info);
        let telemetry = match telemetry::init(&settings, &metrics, &|name| self.otel_variable(name))
        {
            Ok(telemetry) => telemetry,
            Err(error) => return complain(service, &error, USAGE),
        };
        telemetry::trace::record_keys(self.info.base.telemetry.record_keys);
        for warning in &self.warnings {
            tracing::warn!(reason = %warning, "ignoring a setting");
        }
        log_panics();
        register_process_metrics(&metrics, service, VERSION);
        let checked = preflight::check(&self.info, service_files, Target::ThisHost);
        let outcome = checked.and_then(|()| runtime(&self.info)).and_then(|runtime| {
            let systemd = self.variable("NOTIFY_SOCKET");
            let process = Process { metrics, telemetry: &telemetry, systemd: systemd.as_deref() };
            runtime.spawn(allocator::give_back());
            let outcome = runtime.block_on(process.live(self.info, start));
            // A blocking read of a slow disk does not keep the process.
            runtime.shutdown_timeout(Duration::from_secs(1));
            outcome
        });
        telemetry.shutdown();
        match outcome {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => complain(service, &error, 1),
        }
    }
}

fn telemetry_settings(info: &ServiceInfo) -> Settings {
    let Base { node, log, telemetry, .. } = &info.base;
    Settings {
        service: info.service.to_owned(),
        node: node.clone(),
        version: VERSION.to_owned(),
        otlp_endpoint: telemetry.otlp_endpoint.clone(),
        sample_ratio: telemetry.sample_ratio,
        log_level: log.level.clone(),
        log_json: log.format == LogFormat::Json,
    }
}

fn runtime(info: &ServiceInfo) -> Result<Runtime, StartError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = Builder::new_multi_thread();
    if info.writes_in_bursts {
        write_batching::configure(&mut builder);
    }
    builder
        .worker_threads(if info.base.threads == 0 { cores } else { info.base.threads })
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .thread_name("quartet")
        .enable_all()
        .build()
        .map_err(|error| StartError::with_source("cannot start the async runtime", error))
}

/// A panic is one log line with its place; the request that met it is answered 500.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        tracing::error!(place, message, "panic");
    }));
}

/// What a running process has besides its service.
struct Process<'a> {
    metrics: Registry,
    telemetry: &'a Telemetry,
    systemd: Option<&'a str>,
}

impl Process<'_> {
    /// Starts, serves, drains.
    async fn live(self, info: ServiceInfo, start: Start<'_>) -> Result<(), StartError> {
        let mut signals = Signals::listen()
            .map_err(|error| StartError::with_source("cannot install signal handlers", error))?;
        let (listen, peer_listen) = (info.base.listen, info.base.peer_listen);
        let sockets = Sockets::bind(listen, peer_listen).await?;
        let starting = server::start(info, sockets, Clock::system(), self.metrics.clone(), start);
        let mut server = tokio::select! {
            server = starting => server?,
            // Nothing was acknowledged yet, so there is nothing to drain.
            name = signals.next() => {
                tracing::info!(signal = name, "stopped during startup");
                return Ok(());
            }
        };
        announce(&server, &self.telemetry.summary());
        notify(self.systemd, "READY=1");
        let failure = tokio::select! {
            name = signals.next() => {
                tracing::info!(signal = name, "draining");
                None
            }
            reason = &mut server.failed => Some(reason),
        };
        notify(self.systemd, "STOPPING=1");
        self.end(server, signals, failure).await
    }

    async fn end(
        &self,
        server: Server,
        signals: Signals,
        failure: Option<String>,
    ) -> Result<(), StartError> {
        match failure {
            None => {
                tokio::select! {
                    () = server.drain() => (),
                    () = signals.exit_at_next() => (),
                }
                tracing::info!("stopped");
                Ok(())
            }
            Some(reason) => {
                tracing::error!(reason, "fatal error; shutting down");
                // No drain: what is in progress could not be finished anyway.
                server.stop().await;
                Err(StartError::new(reason))
            }
        }
    }
}
