//! Runs the subcommand that the command line selects, by default the server.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use runtime::Spawn as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use telemetry::metrics::Registry;
use telemetry::{Settings, Telemetry, register_process_metrics};
use tokio::runtime::{Builder, Runtime};

use super::allocator;
use super::banner::announce;
use super::flags::{self, Invocation, Task};
use super::healthcheck::Probe;
use super::manual;
use super::notify::{extend_start_timeout, notify};
use super::open_files;
use super::preflight::{self, Target};
use super::signals::{Hangups, Signals};
use super::stdout::{print, print_usage};
use crate::VERSION;
use crate::clock::Clock;
use crate::config::facade::Adapter;
use crate::config::{
    self, BaseSettings, Loaded, LogFormat, Schema, ServiceConfig, ServiceInfo, ServiceSettings,
    Setting, Sources,
};
use crate::context::{Context, Service};
use crate::problem::chain;
use crate::review::Findings;
use crate::server::{self, Sockets};
use crate::start_error::StartError;
use crate::write_batching;

/// The exit code for invalid arguments or settings.
const USAGE: u8 = 2;

/// Blocking threads are for disk reads and name lookups; more would only queue at the disk.
const MAX_BLOCKING_THREADS: usize = 64;

/// Time for background tasks to flush after `stop`. Each has at most one batch left.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a service until a signal or a fatal error. The exit code is 0 after a graceful shutdown, 1
/// if the service failed or an essential task panicked, and 2 for invalid arguments or settings.
pub fn run<C, F, Fut>(start: F) -> ExitCode
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    run_with_args(ProcessArgs::current(), start)
}

/// The command line and environment of a process.
#[derive(Clone, Debug)]
pub struct ProcessArgs {
    /// The arguments, starting with the program name.
    pub arguments: Vec<String>,
    /// The names and values of the variables that are valid Unicode.
    pub environment: Vec<(String, String)>,
}

impl ProcessArgs {
    /// Returns those of the current process.
    #[must_use]
    pub fn current() -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let arguments = std::env::args_os();
        Self {
            arguments: arguments.map(|text| text.to_string_lossy().into_owned()).collect(),
            environment: variables.collect(),
        }
    }
}

/// Like [`run`], for a service that preprocesses its command line or environment.
pub fn run_with_args<C, F, Fut>(args: ProcessArgs, start: F) -> ExitCode
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    execute(
        args,
        |_| Ok(()),
        |context, adapter: Adapter<C>| start(context.with_config(Arc::new(adapter.config))),
    )
}

/// Like [`run_with_args`], for a service with [`ServiceSettings`].
pub fn run_service<S, F, Fut>(args: ProcessArgs, start: F) -> ExitCode
where
    S: ServiceSettings + Default + Serialize + DeserializeOwned,
    F: FnOnce(Context<S>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    run_checked_service(args, |_: &S| Ok(()), start)
}

/// Finds, without side effects, an error with which a service's start function would fail on this machine.
type HostCheck<S> = fn(&S) -> Result<(), StartError>;

/// Like [`run_service`], and `check-config` runs `check_host`. This item is internal to Quartet.
#[doc(hidden)]
pub fn run_checked_service<S, F, Fut>(
    args: ProcessArgs,
    check_host: HostCheck<S>,
    start: F,
) -> ExitCode
where
    S: ServiceSettings + Default + Serialize + DeserializeOwned,
    F: FnOnce(Context<S>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    execute(args, check_host, |context, settings| start(context.with_config(Arc::new(settings))))
}

fn execute<C, F, Fut>(args: ProcessArgs, check_host: HostCheck<C>, start: F) -> ExitCode
where
    C: Schema,
    F: FnOnce(Context<ServiceInfo>, C) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    let ProcessArgs { arguments, environment } = args;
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
            return report_error(C::SERVICE, &error, USAGE);
        }
    };
    warnings.extend(config::setting_warnings(&config, &effective));
    let launch = match ServiceInfo::of(&config) {
        Ok(info) => {
            let mut suspect_settings = info.base.address_warnings(&info.endpoints);
            suspect_settings.extend(config::secrets_warnings(&effective));
            suspect_settings.extend(config.warnings());
            let members = config.member_list();
            let mut findings = match &task {
                Task::Healthcheck(_) => Findings::default(),
                Task::CheckConfig(Target::OtherHost) => Findings::of_other_host(&info, &members),
                _ => Findings::of_this_host(&info, &members, &effective),
            };
            if task == Task::CheckConfig(Target::ThisHost)
                && let Err(error) = check_host(&config)
            {
                findings.errors.push(chain(&error));
            }
            suspect_settings.extend(findings.warnings);
            Launch {
                info,
                environment,
                warnings,
                suspect_settings,
                wrong_settings: findings.errors,
            }
        }
        Err(error) => return report_error(C::SERVICE, &error, USAGE),
    };
    match task {
        Task::CheckConfig(target) => launch.check_config(config.check_files(), target, &effective),
        Task::Healthcheck(certificate) => run_healthcheck(&Probe::new(&launch.info, certificate)),
        Task::Serve => {
            let service_files = config.check_files();
            let start: Start<'_> = Box::new(move |context| Box::pin(start(context, config)));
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
        Err(error) => return ControlFlow::Break(print_usage(&error)),
    };
    ControlFlow::Break(print(&output, ExitCode::SUCCESS))
}

/// Prints a fatal error and returns the exit code.
fn report_error(service: &str, error: &(dyn std::error::Error + 'static), code: u8) -> ExitCode {
    telemetry::note!("quartet-{service}: {}", chain(error));
    ExitCode::from(code)
}

/// Merges errors into one, which [`report_error`] prints with a line for each.
fn combine(service: &str, errors: &[StartError]) -> Result<(), StartError> {
    if errors.is_empty() {
        return Ok(());
    }
    let mut lines = Vec::new();
    for error in errors {
        lines.push(chain(error));
    }
    lines.dedup();
    Err(StartError::new(lines.join(&format!("\nquartet-{service}: "))))
}

fn print_warnings(service: &str, warnings: &[String]) {
    for warning in warnings {
        telemetry::note!("quartet-{service}: warning: ignoring {warning}");
    }
}

fn run_healthcheck(probe: &Probe) -> ExitCode {
    match probe.query() {
        Ok(Ok(body)) => print(&format!("{body}\n"), ExitCode::SUCCESS),
        Ok(Err(body)) => {
            telemetry::note!("{body}");
            ExitCode::FAILURE
        }
        Err(error) => {
            telemetry::note!("{}", probe.explain(&error));
            ExitCode::FAILURE
        }
    }
}

/// The validated settings and the environment of a process that is about to start.
struct Launch {
    info: ServiceInfo,
    environment: Vec<(String, String)>,
    /// Warnings about `QUARTET_*` variables that name no setting, and settings that have no effect.
    warnings: Vec<String>,
    /// Warnings about settings that were corrected or are probably wrong.
    suspect_settings: Vec<String>,
    /// Errors that fail `check-config`. Startup only logs them.
    wrong_settings: Vec<String>,
}

impl Launch {
    fn variable(&self, name: &str) -> Option<String> {
        self.environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone())
    }

    /// An `OTEL_*` variable. The setting `telemetry.otlp_protocol` is the default of its variable.
    fn otel_variable(&self, name: &str) -> Option<String> {
        let value = self.variable(name).filter(|value| !value.trim().is_empty());
        if value.is_none() && name == "OTEL_EXPORTER_OTLP_PROTOCOL" {
            return Some(self.info.base.telemetry.otlp_protocol.clone());
        }
        value
    }

    fn check_config(
        &self,
        service_files: Result<(), StartError>,
        target: Target,
        effective: &[Setting],
    ) -> ExitCode {
        print_warnings(self.info.service, &self.warnings);
        for warning in &self.suspect_settings {
            telemetry::note!("quartet-{}: warning: {warning}", self.info.service);
        }
        let mut errors = preflight::check(&self.info, service_files, target);
        let settings = telemetry_settings(&self.info);
        if let Err(error) = telemetry::check(&settings, &|name| self.otel_variable(name)) {
            errors.push(StartError::from_error(error));
        }
        errors.extend(self.wrong_settings.iter().map(StartError::new));
        if let Err(error) = combine(self.info.service, &errors) {
            return report_error(self.info.service, &error, USAGE);
        }
        print(&config::show(effective), ExitCode::SUCCESS)
    }

    fn serve(self, service_files: Result<(), StartError>, start: Start<'_>) -> ExitCode {
        let service = self.info.service;
        let metrics = Registry::default();
        let settings = telemetry_settings(&self.info);
        let telemetry = match telemetry::init(&settings, &metrics, &|name| self.otel_variable(name))
        {
            Ok(telemetry) => telemetry,
            Err(error) => return report_error(service, &error, USAGE),
        };
        telemetry::trace::record_keys(self.info.base.telemetry.record_keys);
        if self.info.base.telemetry.is_compact() {
            telemetry.use_compact_spans();
        }
        for warning in &self.warnings {
            tracing::warn!(reason = %warning, "ignoring a setting");
        }
        for warning in &self.suspect_settings {
            tracing::warn!(reason = %warning, "a setting is probably wrong");
        }
        for error in &self.wrong_settings {
            tracing::error!(reason = %error, "a setting is wrong");
        }
        log_panics();
        open_files::raise_limit(self.info.base.limits.max_connections);
        register_process_metrics(&metrics, service, VERSION);
        let checked =
            combine(service, &preflight::check(&self.info, service_files, Target::ThisHost));
        let outcome = checked.and_then(|()| runtime(&self.info)).and_then(|runtime| {
            let systemd = self.variable("NOTIFY_SOCKET");
            let process = Process { metrics, telemetry: &telemetry, systemd: systemd.as_deref() };
            let outcome = runtime.block_on(process.run_until_exit(self.info, start));
            // Do not wait for a blocking read from a slow disk.
            runtime.shutdown_timeout(Duration::from_secs(1));
            outcome
        });
        telemetry.shutdown();
        match outcome {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => report_error(service, &error, 1),
        }
    }
}

fn telemetry_settings(info: &ServiceInfo) -> Settings {
    let BaseSettings { node, log, telemetry, .. } = &info.base;
    Settings {
        service: info.service.to_owned(),
        node: node.clone(),
        version: VERSION.to_owned(),
        otlp_endpoint: telemetry.otlp_endpoint.clone(),
        sample_ratio: telemetry.sample_ratio,
        log_level: super::log_filter::with_current_paths(&log.level, info.moved_modules),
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

/// Logs each panic as one line with its location. The panic of a request fails that request, and that of
/// an essential task stops the node.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let reason = panic.payload_as_str().unwrap_or("no message");
        tracing::error!(place = location, reason, "panicked");
    }));
}

/// The process-wide facilities that outlive the service.
struct Process<'a> {
    metrics: Registry,
    telemetry: &'a Telemetry,
    systemd: Option<&'a str>,
}

impl Process<'_> {
    /// Starts the server, waits for a signal or a fatal error, and shuts down.
    async fn run_until_exit(self, info: ServiceInfo, start: Start<'_>) -> Result<(), StartError> {
        let failed = |error| StartError::with_source("cannot install signal handlers", error);
        let mut signals = Signals::listen().map_err(failed)?;
        let hangups = Hangups::listen().map_err(failed)?;
        let sockets = Sockets::bind(&info).await?;
        let systemd = self.systemd;
        let trace_export = self.telemetry.export_health();
        let start = |context: Context<ServiceInfo>| async move {
            let purging = allocator::purge_periodically();
            context.tasks.spawn_until("memory_purge", context.stop.clone(), purging);
            if let Some(trace_export) = trace_export {
                context.health.watch_trace_export(trace_export);
            }
            let _extension =
                systemd.map(|socket| extend_start_timeout(socket, context.health.clone()));
            start(context).await
        };
        let metrics = self.metrics.clone();
        let starting = server::start(info, sockets, Clock::system(), metrics, STOP_TIMEOUT, start);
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
        notify(self.systemd, "STATUS=");
        let failure = tokio::select! {
            name = signals.next() => {
                tracing::info!(signal = name, "draining");
                None
            }
            reason = &mut server.failed => Some(reason),
            never = hangups.forward(server.context.clone()) => match never {},
        };
        notify(self.systemd, "STOPPING=1");
        if let Some(reason) = failure {
            tracing::error!(reason, "fatal error; shutting down");
            // Skip the drain, because requests in flight could not finish anyway.
            server.stop().await;
            return Err(StartError::new(reason));
        }
        let panic = tokio::select! {
            panic = server.drain() => panic,
            () = signals.exit_at_next() => None,
        };
        if let Some(reason) = panic {
            tracing::error!(reason, "fatal error during the shutdown");
            return Err(StartError::new(reason));
        }
        tracing::info!("stopped");
        Ok(())
    }
}
