//! Startup and shutdown of a real process: exit codes, signals and the final span export.

use chassis::config::Tls;
use reqwest::Client;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::collector::{Behavior, Collector};
use crate::tls::certificate;
use crate::trial::{Trial, command, with_files};

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn sigterm_stops_process_with_open_streams_and_polls() {
    let trial = Trial::start(command()).await;
    let client = Client::new();
    let url = trial.url.clone();
    let mut events = client.get(format!("{url}/events")).send().await.unwrap();
    events.chunk().await.unwrap();
    client.get(format!("{url}/items/7")).send().await.unwrap();
    let mut polls = JoinSet::new();
    polls.spawn(client.get(format!("{url}/poll")).send());
    until_active(&client, &url, 1).await;
    trial.signal("TERM");
    let (status, output) = trial.end().await;
    assert!(status.success(), "{status}\n{output}");
    assert_eq!(events.chunk().await.unwrap().unwrap(), ": draining, reconnect\n\n");
    assert_eq!(polls.join_next().await.unwrap().unwrap().unwrap().text().await.unwrap(), "null");
}

/// Waits until `count` requests are in flight.
async fn until_active(client: &Client, url: &str, count: usize) {
    let line = format!("http_server_active_requests {count}");
    with_timeout(async {
        loop {
            let metrics = client.get(format!("{url}/metrics")).send().await.unwrap();
            if metrics.text().await.unwrap().contains(&line) {
                return;
            }
        }
    })
    .await;
}

/// Awaits a future with a timeout.
async fn with_timeout(wait: impl Future<Output = ()>) {
    let minute = std::time::Duration::from_secs(60);
    tokio::time::timeout(minute, wait).await.expect("the condition is met in time");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn second_signal_exits_immediately() {
    let mut command = command();
    command.args(["--set", "drain.timeout_seconds=3600"]);
    let trial = Trial::start(command).await;
    let mut requests = JoinSet::new();
    requests.spawn(Client::new().get(format!("{}/slow", trial.url)).send());
    until_active(&Client::new(), &trial.url, 1).await;
    trial.signal("TERM");
    // A refused connection shows that the first signal has arrived.
    let refused =
        async { while Client::new().get(format!("{}/livez", trial.url)).send().await.is_ok() {} };
    with_timeout(refused).await;
    trial.signal("INT");
    let (status, output) = trial.end().await;
    assert_eq!(status.code(), Some(130), "{output}");
}

#[tokio::test]
async fn connections_leave_descriptors_for_files_and_listener_recovers() {
    const FAILED: &str = "accept failed";
    let mut command = with_files(128);
    command.args(["--set", "limits.address_share=1"]);
    let mut trial = Trial::start(command).await;
    let address = trial.url.strip_prefix("http://").unwrap().to_owned();
    // HTTP/2 keeps all requests on the connection that was opened before the flood.
    let client = Client::builder().http2_prior_knowledge().build().unwrap();
    let post = async |path: &str| {
        client.post(format!("http://{address}{path}")).send().await.unwrap().status()
    };
    assert_eq!(post("/files/64").await, 200, "the soft limit is raised");
    let since = tokio::time::Instant::now();
    let mut flood = Vec::new();
    for _ in 0..100 {
        flood.push(TcpStream::connect(&address).await.unwrap());
    }
    trial.wait_for_line(FAILED).await;
    assert_eq!(post("/files/20").await, 200);

    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    target.set_nonblocking(true).unwrap();
    let called = post(&format!("/call/{}", target.local_addr().unwrap().port())).await;
    assert!(called.is_server_error(), "{called}");
    assert!(target.accept().is_err(), "an outgoing connection took a reserved descriptor");

    drop(flood);
    let response = testkit::eventually("new connections are served", async || {
        Client::new().get(format!("{}/items/7", trial.url)).send().await.ok()
    })
    .await;
    assert_eq!(response.text().await.unwrap(), "7");
    let passed = since.elapsed().as_millis();
    trial.signal("TERM");
    let (status, output) = trial.end().await;
    assert!(status.success(), "{output}");
    let more = output.matches(FAILED).count();
    assert!(more as u128 <= passed / 100, "{more} more in {passed} ms");
}

#[tokio::test]
async fn fatal_error_exits_with_code_1_and_cause() {
    let trial = Trial::start(command()).await;
    let _ = Client::new().post(format!("{}/fail", trial.url)).send().await;
    let (status, output) = trial.end().await;
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("quartet-trial: the log cannot be written: no space left"), "{output}");
}

#[tokio::test]
async fn startup_error_names_remedy() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for (arguments, code, text) in [
        (["--set", &format!("listen={address}")], 1, "choose another `listen`"),
        (["--set", "limits.max_body=1"], 2, "did you mean `limits.max_body_bytes`?"),
        (["--set", "telemetry.otlp_endpoint=localhost:4317"], 2, "must start with http://"),
    ] {
        let mut command = command();
        let output = command.args(arguments).output().await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(stderr.contains(text), "{stderr}");
    }
}

#[tokio::test]
async fn check_config_validates_referenced_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.toml");
    let check = async || {
        let mut command = command();
        let file = format!("auth.tokens_file={}", file.display());
        let output = command.args(["--set", &file, "check-config"]).output().await.unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, stderr) = check().await;
    assert_eq!(code, Some(2), "{stderr}");
    let missing = format!("auth.tokens_file={}", file.display());
    let elsewhere =
        command().args(["check-config", "--other-host", "--set", &missing]).output().await;
    assert!(elsewhere.unwrap().status.success());
    std::fs::write(&file, "token = 1").unwrap();
    let (code, stderr) = check().await;
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("is not a valid tokens file"), "{stderr}");
    std::fs::write(&file, "\u{feff}# No tokens.\r\n").unwrap();
    assert_eq!(check().await, (Some(0), String::new()));
    // A directory stands in for a file without read permission.
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    let (code, stderr) = check().await;
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("cannot read"), "{stderr}");
}

#[tokio::test]
async fn check_config_and_startup_reject_same_settings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let below_file = format!("data_dir={}/data", file.path().display());
    let coordinator = "coordinator.endpoints=http://127.0.0.1:1";
    let port = testkit::free_port();
    let [listen, peer_listen] =
        [format!("listen=:{port}"), format!("peer_listen=localhost:{port}")];
    for (settings, cause) in [
        (&["auth.tokens_file=missing.toml"][..], "auth.tokens_file: cannot read `missing.toml`"),
        (&[coordinator, "coordinator.token_file=missing"], "coordinator.token_file: cannot read"),
        (&[coordinator, "advertise=broker"], "invalid advertise"),
        (&["telemetry.otlp_endpoint=localhost:4318"], "invalid OTLP endpoint"),
        (&["telemetry.otlp_endpoint=http://a b"], "cannot create the OTLP exporter"),
        (&["telemetry.otlp_protocol=thrift"], "must be http/protobuf, http/json or grpc"),
        (&["log.level=loud"], "invalid log level `loud`"),
        (&["listen=:0"], "--insecure"),
        (&[&listen, &peer_listen, "insecure=true"], "overlap"),
        (&["data_dir="], "data_dir must not be empty"),
        (&[&below_file], "data_dir: cannot use"),
    ] {
        for subcommand in [None, Some("check-config")] {
            let mut command = command();
            command.args(settings.iter().flat_map(|setting| ["--set", setting])).args(subcommand);
            let output = command.output().await.unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && stderr.contains(cause), "{subcommand:?}: {stderr}");
        }
    }
}

#[tokio::test]
async fn check_config_passes_while_service_runs_and_warns_about_unknown_variable() {
    let command = || {
        let mut command = command();
        command.env("QUARTET_NODES", "n1");
        command
    };
    let trial = Trial::start(command()).await;
    let listen = format!("listen={}", trial.url);
    let output = command().args(["check-config", "--set", &listen]).output().await.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.contains("did you mean `QUARTET_NODE`?"), "{stderr}");
}

#[tokio::test]
async fn healthcheck_reports_readiness_in_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    for tls in [Tls::default(), certificate(dir.path())] {
        let command = || {
            let mut command = command();
            command.args(["--set", &format!("tls.certificate_file={}", tls.certificate_file)]);
            command.args(["--set", &format!("tls.key_file={}", tls.key_file)]);
            command
        };
        let trial = Trial::start(command()).await;
        let listen = trial.url.split_once("//").unwrap().1.to_owned();
        let check = async |listen: &str| {
            let mut command = command();
            let listen = format!("listen={listen}");
            command.args(["--set", &listen, "healthcheck"]).output().await.unwrap()
        };
        let healthy = check(&listen).await;
        assert_eq!((healthy.status.code(), healthy.stdout.as_slice()), (Some(0), &b"ok\n"[..]));
        trial.signal("TERM");
        trial.end().await;
        assert_eq!(check(&listen).await.status.code(), Some(1));
    }
}

#[tokio::test]
async fn check_config_accepts_grpc_target_masks_credentials_and_reports_ignored_variables() {
    let mut command = command();
    command.env("OTEL_BSP_SCHEDULE_DELAY", "soon");
    command.args(["--set", "telemetry.otlp_protocol=grpc"]);
    command.args(["--set", "telemetry.otlp_endpoint=user:hunter2@collector:4317"]);
    let output = command.arg("check-config").output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && !text.contains("hunter2"), "{text}");
    assert!(text.contains("telemetry.otlp_endpoint = \"***@collector:4317\""), "{text}");
    assert!(text.contains("OTEL_BSP_SCHEDULE_DELAY: ignoring `soon`"), "{text}");
}

/// Sends one sampled request and then SIGTERM.
async fn one_traced_request(collector: &Collector) -> (std::process::ExitStatus, String) {
    let mut command = command();
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url());
    let trial = Trial::start(command).await;
    let request = Client::new().get(format!("{}/items/7?token=hunter2", trial.url));
    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let request = request.header("traceparent", traceparent).bearer_auth("hunter2");
    assert_eq!(request.send().await.unwrap().status(), 200);
    trial.signal("TERM");
    trial.end().await
}

#[tokio::test]
async fn last_spans_are_exported_before_exit() {
    let collector = Collector::start(Behavior::Accept).await;
    let (status, output) = one_traced_request(&collector).await;
    assert!(status.success(), "{output}");
    assert!(
        output.contains(&format!("OTLP http/protobuf -> {}/v1/traces", collector.url())),
        "{output}"
    );
    let exported = collector.exported();
    let spans: Vec<_> = exported.iter().flat_map(|request| &request.scope_spans).collect();
    let span = &spans[0].spans[0];
    assert_eq!(span.name, "GET /items/{id}");
    assert_eq!(span.trace_id, 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736_u128.to_be_bytes());
    assert_eq!(span.parent_span_id, 0x00f0_67aa_0ba9_02b7_u64.to_be_bytes());
    let text = format!("{exported:?}");
    for part in ["quartet-trial", "service.instance.id", "trial-1", "service.namespace"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains("hunter2"), "{text}");
}

#[tokio::test]
async fn hanging_or_failing_collector_does_not_block_exit() {
    for behavior in [Behavior::Hang, Behavior::Reject] {
        let collector = Collector::start(behavior).await;
        let (status, output) = one_traced_request(&collector).await;
        assert!(status.success(), "{output}");
    }
}
