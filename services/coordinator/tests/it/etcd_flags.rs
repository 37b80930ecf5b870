//! Startup with the flags and environment variables of etcd, and `check-config`.

use testkit::free_port;

use crate::process::{command, start};

async fn get(url: String) -> serde_json::Value {
    let text = reqwest::get(url).await.unwrap().text().await.unwrap();
    serde_json::from_str(&text).unwrap()
}

async fn post(url: String, body: serde_json::Value) -> serde_json::Value {
    let request = reqwest::Client::new().post(url).body(body.to_string());
    serde_json::from_str(&request.send().await.unwrap().text().await.unwrap()).unwrap()
}

/// Uses the flags with which Patroni's tests and etcd's documentation start a server.
#[tokio::test]
async fn etcd_command_line_starts_coordinator() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let url = format!("http://127.0.0.1:{client}");
    let mut command = command(dir.path());
    command
        .args(["--name", "infra0", "--data-dir", "d", "--enable-v2=true", "--max-wals", "3"])
        .arg(format!("--listen-client-urls=http://localhost:{client},http://127.0.1.1:{client}"))
        .args(["--advertise-client-urls", &url])
        .arg(format!("-listen-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-cluster=infra0=http://127.0.0.1:{peer}"))
        .args(["--initial-cluster-state=new", "--initial-cluster-token", "t1"])
        .args(["--heartbeat-interval=50", "--election-timeout", "500"])
        .args(["--quota-backend-bytes=8388608", "--pre-vote", "--logger=zap"]);
    let process = start(command).await;
    let log = process.log();
    assert!(log.contains("--max-wals=3 is accepted but has no effect"), "{log}");
    assert!(!log.contains("--name"), "{log}");
    assert_eq!(get(format!("http://127.0.1.1:{client}/version")).await["node"], "infra0");
    let members = post(format!("{url}/v3/cluster/member/list"), serde_json::json!({})).await;
    assert_eq!(members["members"][0]["name"], "infra0");
    assert_eq!(members["members"][0]["clientURLs"][0], url);
    let cluster = get(format!("{url}/v1/cluster")).await;
    assert_eq!(cluster["quota_bytes"], 8 << 20);
    assert!(dir.path().join("d/wal").is_dir());
}

#[tokio::test]
async fn etcd_environment_variables_apply_and_flags_override_them() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let mut command = command(dir.path());
    command
        .env("ETCD_NAME", "from-variable")
        .env("ETCD_LISTEN_CLIENT_URLS", format!("http://127.0.0.1:{client}"))
        .env("ETCD_LISTEN_PEER_URLS", format!("http://127.0.0.1:{peer}"))
        .env("ETCD_AUTH_TOKEN_TTL", "60")
        .args(["--name", "from-flag"]);
    let _process = start(command).await;
    let version = get(format!("http://127.0.0.1:{client}/version")).await;
    assert_eq!(version["node"], "from-flag");
    assert!(dir.path().join("from-flag.etcd").is_dir(), "etcd's default directory");
}

#[tokio::test]
async fn config_file_replaces_flags_and_variables() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let name = "etcd-0.".repeat(30) + "test";
    let lines = [
        format!("\u{feff}name: '{name}' # A host name."),
        "data-dir: d".to_owned(),
        "wal-dir:".to_owned(),
        format!("listen-client-urls: http://127.0.0.1:{client}"),
        format!("listen-peer-urls: [\"http://127.0.0.1:{peer}\"]"),
        "quota-backend-bytes: 8388608".to_owned(),
        "proxy: 'off'".to_owned(),
        "client-transport-security:\r\n  cert-file:\r\n  client-cert-auth: false".to_owned(),
        "misspelled: 1".to_owned(),
    ];
    std::fs::write(dir.path().join("etcd.yaml"), lines.join("\r\n")).unwrap();
    let mut command = command(dir.path());
    command.env("ETCD_NAME", "from-variable").args(["--config-file", "etcd.yaml"]);
    let process = start(command).await;
    assert!(process.log().contains("unknown key `misspelled`"), "{}", process.log());
    let url = format!("http://127.0.0.1:{client}");
    assert_eq!(get(format!("{url}/version")).await["node"], name);
    assert_eq!(get(format!("{url}/v1/cluster")).await["quota_bytes"], 8 << 20);
}

#[tokio::test]
async fn max_request_bytes_flag_is_not_capped_by_other_limits() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let mut command = command(dir.path());
    command
        .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        .args(["--max-request-bytes", "8388608"]);
    let _process = start(command).await;
    let put = async |bytes: usize| {
        let body = serde_json::json!({ "key": "YQ==", "value": "AAAA".repeat(bytes / 3) });
        post(format!("http://127.0.0.1:{client}/v3/kv/put"), body).await
    };
    assert_eq!(put(8_000_000).await["header"]["revision"], "2");
    assert_eq!(put(8_600_000).await["message"], "etcdserver: request is too large");
}

#[test]
fn unsupported_or_invalid_flags_fail_startup() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("etcd/member/snap")).unwrap();
    std::fs::write(dir.path().join("etcd/member/snap/db"), "").unwrap();
    for (arguments, text) in [
        (&["--cert-file", "c.pem", "--key-file", "k.pem"][..], "cannot read `c.pem`"),
        (&["--data-dir", "etcd"], "contains etcd's data"),
        (&["--config-file", "absent.yaml"], "cannot read the file"),
        (&["--discovery", "http://127.0.0.1:1/token"], "--initial-cluster"),
        (&["--discovery-srv=example.com"], "--initial-cluster"),
        (&["--discovery-endpoints=127.0.0.1:1"], "--initial-cluster"),
        (&["--proxy=on"], "--proxy is not supported"),
        (&["--auth-token=jwt,sign-method=RS256,ttl=600"], "ttl=600: expected a duration"),
        (&["--name", "a", "--initial-cluster", "b=http://127.0.0.1:1"], "initial_peers"),
        (&["--name", "a", "--election-timeout", "100"], "cluster.election_ms"),
        (&["--name"], "--name requires a value"),
        (&["--no-such-flag"], "--no-such-flag"),
    ] {
        let output = command(dir.path()).args(arguments).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{arguments:?}");
        assert!(log.contains(text), "{arguments:?}: {log}");
    }
}

/// Returns the settings and the warnings that `check-config` prints. The check must succeed.
fn checked_config(mut command: std::process::Command, arguments: &str) -> String {
    let arguments = arguments.split_whitespace();
    let output = command.arg("check-config").args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn jwt_flag_selects_fixed_token_lifetime() {
    let dir = tempfile::tempdir().unwrap();
    for (arguments, ttl_seconds, is_sliding) in [
        ("--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=1h30m", 5400, false),
        ("--auth-token jwt,ttl=+1.5s,pub-key=a,sign-method=ES256,other=1", 2, false),
        ("--auth-token=jwt,priv-key=b,sign-method=HS256", 300, false),
        ("--auth-token=jwt,ttl= --auth-token-ttl=60", 300, false),
        ("--auth-token=jwt,ttl=0s", 1, false),
        ("--auth-token=jwt,ttl=87600h", 31_536_000, false),
        ("--auth-token=simple --auth-token-ttl=60", 60, true),
        ("--auth-token=other,ttl=1s", 300, true),
    ] {
        let output = checked_config(command(dir.path()), arguments);
        let ttl = format!("auth.token_ttl_seconds = {ttl_seconds} ");
        assert!(output.replace('\n', " ").contains(&ttl), "{arguments}: {output}");
        let sliding = format!("auth.token_sliding_expiry = {is_sliding}");
        assert!(output.contains(&sliding), "{arguments}: {output}");
    }
}

#[test]
fn jwt_options_are_read_from_variable_and_config_file() {
    let dir = tempfile::tempdir().unwrap();
    let options = "jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=7m";
    std::fs::write(dir.path().join("etcd.yaml"), format!("auth-token: {options}\r\n")).unwrap();
    let mut with_variable = command(dir.path());
    with_variable.env("ETCD_AUTH_TOKEN", options);
    for output in [
        checked_config(with_variable, ""),
        checked_config(command(dir.path()), "--config-file etcd.yaml"),
    ] {
        assert!(output.contains("auth.token_ttl_seconds = 420"), "{output}");
        assert!(output.contains("auth.token_sliding_expiry = false"), "{output}");
        assert!(output.contains("sign-method have no effect"), "{output}");
    }
}

#[test]
fn flag_that_is_safe_to_ignore_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let clients = "--listen-client-urls=http://127.0.0.1:1";
    for (arguments, expected) in [
        ("--wal-dir=wal", "--wal-dir=wal is accepted but has no effect"),
        (
            "--discovery-srv=example.com --initial-cluster=default=http://127.0.0.1:2",
            "--discovery-srv is accepted but has no effect",
        ),
        (
            "--listen-client-http-urls=http://127.0.0.1:3",
            r#"extra_listen = ["http://127.0.0.1:3"]"#,
        ),
        ("CLIENTS --listen-client-http-urls=http://127.0.0.1:3", r#"= ["127.0.0.1:3"]"#),
        ("CLIENTS --listen-client-http-urls=http://0.0.0.0:1", "already uses that port"),
        ("CLIENTS --listen-client-http-urls=unix://etcd.sock", "ignoring --listen-client-http"),
        ("CLIENTS --listen-client-http-urls=https://127.0.0.1:3", "ignoring --listen-client-http"),
    ] {
        let output = checked_config(command(dir.path()), &arguments.replace("CLIENTS", clients));
        assert!(output.contains(expected), "{arguments}: {output}");
    }
}

#[tokio::test]
async fn node_with_data_ignores_discovery_and_proxy_flags() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("http://127.0.0.1:{}", free_port());
    let peer_url = format!("http://127.0.0.1:{}", free_port());
    let with_flags = |flags: &[&str]| {
        let mut command = command(dir.path());
        command.args(["--listen-client-urls", &url, "--listen-peer-urls", &peer_url]).args(flags);
        command
    };
    let first = start(with_flags(&[])).await;
    post(format!("{url}/v3/kv/put"), serde_json::json!({ "key": "YQ==" })).await;
    drop(first);

    let flags = ["--discovery=http://127.0.0.1:1/secret", "--proxy=on", "--wal-dir=wal"];
    let second = start(with_flags(&flags)).await;
    assert_eq!(get(format!("{url}/v1/kv/a?meta=true")).await["version"], 1);
    let log = second.log();
    assert!(log.contains("--proxy is accepted but has no effect"), "{log}");
    assert!(!log.contains("secret"), "{log}");
}

#[test]
fn tls_flags_that_cannot_take_effect_are_rejected_with_reason() {
    let dir = tempfile::tempdir().unwrap();
    for (arguments, text) in [
        ("--cert-file=c", "--cert-file requires --key-file"),
        ("--trusted-ca-file=a", "--trusted-ca-file requires --cert-file"),
        ("CLIENT --client-cert-auth=1", "--client-cert-auth requires --trusted-ca-file"),
        ("CLIENT --client-cert-auth=yes", "expected true or false"),
        ("CLIENT --client-crl-file=r", "--client-crl-file requires --trusted-ca-file"),
        ("CLIENT --client-cert-allowed-hostname=a", "set tls.client_ca_file"),
        ("CLIENT --listen-client-urls=http://127.0.0.1:1", "would bypass the TLS"),
        ("CLIENT --advertise-client-urls=http://a:1", "would bypass the TLS"),
        ("CLIENT --tls-min-version=TLS1.1", "expected TLS1.2 or TLS1.3"),
        ("CLIENT --tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "must not be above"),
        ("CLIENT --cipher-suites=AES", "unknown cipher suite AES"),
        ("--listen-client-urls=https://127.0.0.1:1", "TLS requires --cert-file"),
        ("--listen-metrics-urls=https://127.0.0.1:1", "TLS requires --cert-file"),
        ("--initial-cluster=default=https://a:1", "TLS requires --peer-cert-file"),
        ("--peer-client-cert-auth", "requires --peer-trusted-ca-file"),
        ("--peer-cert-file=c --peer-key-file=k", "requires --peer-trusted-ca-file"),
        ("PEER --listen-peer-urls=https://127.0.0.1:1,http://127.0.0.1:2", "would bypass"),
        ("PEER --initial-cluster=default=https://a:1,b=http://b:1", "would bypass"),
        ("PEER --peer-client-cert-file=c", "one certificate for both directions"),
        ("--auto-tls", "--auto-tls is not supported"),
        ("--peer-auto-tls=true", "--peer-auto-tls is not supported"),
    ] {
        let arguments = arguments
            .replace("CLIENT", "--cert-file=c --key-file=k")
            .replace("PEER", "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a");
        let mut command = command(dir.path());
        let output = command.arg("check-config").args(arguments.split(' ')).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && log.contains(text), "{arguments}: {log}");
    }
}

#[test]
fn tls_variables_and_urls_become_settings() {
    let dir = tempfile::tempdir().unwrap();
    let check = |listen: &str| {
        let mut command = command(dir.path());
        command.args(["check-config", "--other-host", "--auto-tls=false", "--peer-crl-file="]);
        command.env("ETCD_LISTEN_CLIENT_URLS", listen).envs([
            ("ETCD_CERT_FILE", "c"),
            ("ETCD_KEY_FILE", "k"),
            ("ETCD_TRUSTED_CA_FILE", "a"),
            ("ETCD_CLIENT_CRL_FILE", "r"),
            ("ETCD_CLIENT_CERT_ALLOWED_HOSTNAME", "a.example,b.example"),
            ("ETCD_PEER_CERT_ALLOWED_CN", "peer"),
            ("ETCD_CIPHER_SUITES", "TLS_RSA_WITH_AES_128_CBC_SHA"),
        ]);
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let output = check("http://localhost:1,https://10.0.0.1:2,https://0.0.0.0:2");
    for expected in [
        "\nlisten = \"0.0.0.0:2\"",
        r#"extra_listen = ["http://127.0.0.1:1"]"#,
        "insecure = false",
        r#"tls.client_ca_file = "a""#,
        r#"tls.crl_file = "r""#,
        r#"tls.allowed_sans = ["a.example", "b.example"]"#,
        "\ntls.min_version = \"1.3\"",
        "auth.certificate_users = false",
        "http://127.0.0.1:1 serves plain HTTP and requires no client certificate",
        "ignoring peer_tls.allowed_common_names",
    ] {
        assert!(output.contains(expected), "{expected} in {output}");
    }
    assert!(check("https://10.0.0.1:2,http://10.0.0.1:1").contains("insecure = true"));
}

#[test]
fn check_config_rejects_same_settings_as_startup() {
    let dir = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| command(dir.path()).args(arguments).output().unwrap();
    let initial_peers = [("n1", "http://127.0.0.1:1"), ("n2", "http://127.0.0.1:2")];
    let initial_peers = initial_peers.map(|(name, url)| (name.to_owned(), url.to_owned())).into();
    let restored = dir.path().join("restored");
    let snapshot = bytes::Bytes::from_static(b"state");
    raft_node::stage_restore(
        &restored,
        consensus::GroupId(1),
        "n1".to_owned(),
        initial_peers,
        snapshot,
    )
    .unwrap();
    assert!(run(&["check-config", "--data-dir", "restored", "--node", "n1"]).status.success());
    let shared = r#"cluster.initial_peers={"n1":"http://127.0.0.1:1","n2":"http://127.0.0.1:1"}"#;
    for (arguments, text) in [
        (["--data-dir", "restored", "--node", "n2"], "restored for member n1"),
        (["--set", shared, "--node", "n1"], "n1 and n2 have the same address"),
        (["--set", "max_waiters=9223372036854775807", "--node", "n1"], "max_waiters"),
    ] {
        for mode in [&["check-config"][..], &["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0"]]
        {
            let output = run(&[mode, &arguments].concat());
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && stderr.contains(text), "{mode:?}: {stderr}");
        }
    }
}

#[test]
fn changed_setting_without_effect_is_named_in_warning() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = command(dir.path());
    command.args(["check-config", "--set", "coordinator.ca_file=ca.pem", "--set", "zone="]);
    let output = command.output().unwrap();
    assert_eq!(
        String::from_utf8(output.stderr).unwrap().lines().next(),
        Some(
            "quartet-coordinator: warning: ignoring coordinator.ca_file (--set): it has no effect \
             without coordinator.endpoints"
        )
    );
}
