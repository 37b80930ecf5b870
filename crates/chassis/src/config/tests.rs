//! Tests of precedence, typos and types, on a configuration with every kind of setting.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::load::from_text as parse;
use super::{
    BaseSettings, ConfigError, ServiceSettings, Sources, check_default_file, load, show,
    variable_warnings,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Config {
    #[serde(flatten)]
    base: BaseSettings,
    topic: String,
    max_deliveries: u32,
    retry: Retry,
    labels: BTreeMap<String, String>,
    signing_secret: Option<String>,
    upstreams: BTreeMap<String, Upstream>,
    members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Upstream {
    endpoints: Vec<String>,
    weight: u32,
    zone: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Member {
    name: String,
    url: String,
}

#[derive(Clone, Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Retry {
    initial_ms: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            base: BaseSettings::new("trial", 7070, 7071),
            topic: "orders".into(),
            max_deliveries: 5,
            retry: Retry { initial_ms: 10 },
            labels: BTreeMap::new(),
            signing_secret: None,
            upstreams: BTreeMap::new(),
            members: Vec::new(),
        }
    }
}

impl ServiceSettings for Config {
    const SERVICE: &'static str = "trial";

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn validate(&self) -> Result<(), String> {
        if self.max_deliveries == 0 {
            return Err("max_deliveries = 0: allow at least one".into());
        }
        Ok(())
    }
}

fn variables(variables: &[(&str, &str)]) -> Sources {
    let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    Sources { variables: variables.collect(), ..Sources::default() }
}

#[track_caller]
fn fails(sources: Sources, texts: &[&str]) {
    let error = load::<Config>(sources).unwrap_err();
    for text in texts {
        assert!(error.to_string().contains(text), "`{text}` in `{error}`");
    }
}

#[track_caller]
fn file_fails(toml: &str, texts: &[&str]) {
    let error = parse::<Config>(toml).unwrap_err();
    for text in texts {
        assert!(error.to_string().contains(text), "`{text}` in `{error}`");
    }
}

#[test]
fn empty_file_yields_defaults() {
    assert_eq!(parse::<Config>("").unwrap(), Config::default());
}

#[test]
fn defaults_pass_validation() {
    assert_eq!(load::<Config>(Sources::default()).unwrap().config, Config::default());
}

#[test]
fn later_source_overrides_key_by_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("trial.toml");
    std::fs::write(&file, "topic = 'a'\nnode = 'n1'\n[retry]\ninitial_ms = 1\n").unwrap();
    let mut sources = variables(&[("QUARTET_NODE", "n2"), ("QUARTET_RETRY__INITIAL_MS", "2")]);
    sources.file = Some(file);
    sources.flags = vec![("node", "n3".into(), "node")];
    sources.assignments = vec!["limits.max_in_flight=7".into()];
    let loaded = load::<Config>(sources).unwrap();
    let config = &loaded.config;
    assert_eq!((config.topic.as_str(), config.base.node.as_str()), ("a", "n3"));
    assert_eq!((config.retry.initial_ms, config.base.limits.max_in_flight), (2, 7));
    assert_eq!(config.max_deliveries, 5);
    let shown = show(&loaded.effective);
    let ends = |line: &str, end: &str| {
        let line = shown.lines().find(|shown| shown.starts_with(line)).unwrap();
        assert!(line.ends_with(end), "{line}");
    };
    ends("topic = \"a\"", "trial.toml:1");
    ends("node = \"n3\"", "# --node");
    ends("retry.initial_ms = 2", "# QUARTET_RETRY__INITIAL_MS");
    ends("limits.max_in_flight = 7", "# --set");
    ends("max_deliveries = 5", "# default");
}

#[test]
fn password_is_masked_and_requires_user() {
    let sources = variables(&[
        ("QUARTET_COORDINATOR__USER", "trial"),
        ("QUARTET_COORDINATOR__PASSWORD", "hunter2"),
    ]);
    let loaded = load::<Config>(sources).unwrap();
    assert_eq!(loaded.config.base.coordinator.password.reveal(), "hunter2");
    let shown = show(&loaded.effective);
    assert!(shown.contains("coordinator.password = \"***\""), "{shown}");
    assert!(!format!("{shown} {:?}", loaded.config).contains("hunter2"), "{shown}");
    let in_file = parse::<Config>("[coordinator]\nuser = 'a'\npassword_file = '/run/p'").unwrap();
    assert_eq!(in_file.base.coordinator.password_file, "/run/p");
    file_fails("[coordinator]\nuser = 'a'", &["coordinator.password_file"]);
    file_fails("[coordinator]\npassword = 'hunter2'", &["without coordinator.user"]);
    let both = "[coordinator]\nuser = 'a'\npassword = 'b'\npassword_file = 'c'";
    file_fails(both, &["both set"]);
    let shown = show(
        &load::<Config>(variables(&[
            ("QUARTET_COORDINATOR__USER", "a"),
            ("QUARTET_COORDINATOR__PASSWORD_FILE", "/run/p"),
        ]))
        .unwrap()
        .effective,
    );
    assert!(shown.contains("coordinator.password_file = \"/run/p\""), "{shown}");
}

#[test]
fn typo_error_names_origin_and_suggests_key() {
    file_fails("\nmax_deliverys = 5", &["toml:2", "did you mean `max_deliveries`?"]);
    file_fails("[limits]\nmax_body = 5", &["toml:2", "`limits.max_body_bytes`"]);
    file_fails("[limit]\nx = 5", &["toml:1", "did you mean `limits`?"]);
    let set = Sources { assignments: vec!["nodes=n1".into()], ..Sources::default() };
    fails(set, &["--set", "did you mean `node`?"]);
}

#[test]
fn numeric_text_for_string_setting_stays_string() {
    let config = load::<Config>(variables(&[("QUARTET_TOPIC", "123")])).unwrap().config;
    assert_eq!(config.topic, "123");
    let config = load::<Config>(variables(&[("QUARTET_SIGNING_SECRET", "1e9")])).unwrap().config;
    assert_eq!(config.signing_secret.as_deref(), Some("1e9"));
}

#[test]
fn wrong_type_error_names_key_and_type() {
    file_fails("max_deliveries = 'five'", &["toml:1", "`max_deliveries`", "an integer"]);
    file_fails("limits = 5", &["`limits` is a table"]);
    fails(variables(&[("QUARTET_INSECURE", "yes")]), &["QUARTET_INSECURE", "true or false"]);
    fails(variables(&[("QUARTET_LISTEN", "here")]), &["QUARTET_LISTEN", "`listen`", "no port"]);
    file_fails("log = { format = 'xml' }", &["toml:1", "log.format", "xml"]);
    file_fails("max_deliveries = -1", &["toml:1", "max_deliveries"]);
    file_fails("node = ", &["toml:1"]);
}

#[test]
fn lists_and_maps_are_set_from_variables_and_files() {
    let endpoints = ("QUARTET_COORDINATOR__ENDPOINTS", "http://a:1, http://b:1");
    let labels = ("QUARTET_LABELS", r#"{"zone":"a"}"#);
    let config = load::<Config>(variables(&[endpoints, labels])).unwrap().config;
    assert_eq!(config.base.coordinator.endpoints, ["http://a:1", "http://b:1"]);
    assert_eq!(config.labels["zone"], "a");
    let config = parse::<Config>("[labels]\nany-key = 'b'\n").unwrap();
    assert_eq!(config.labels["any-key"], "b");
}

#[test]
fn empty_and_unrelated_variables_set_nothing() {
    let none = [
        ("QUARTET_NODE", ""),
        ("QUARTET_SIM_SEED", "7"),
        ("QUARTET_SIM_STATES", "7"),
        ("PATH", "/bin"),
    ];
    assert_eq!(load::<Config>(variables(&none)).unwrap().config, Config::default());
}

#[test]
fn non_loopback_listener_without_auth_requires_insecure() {
    file_fails("listen = '0.0.0.0:7070'", &["listen = 0.0.0.0:7070", "--insecure"]);
    let config = parse::<Config>("listen = '0.0.0.0:7070'\ninsecure = true").unwrap();
    assert!(config.base.insecure);
}

#[test]
fn invalid_values_fail_validation() {
    file_fails("max_deliveries = 0", &["allow at least one"]);
    file_fails("limits.max_in_flight = 0", &["limits.max_in_flight"]);
    file_fails("node = 'a b'", &["node"]);
    file_fails("log.level = 'loud'", &["log.level"]);
    file_fails("telemetry.sample_ratio = 2.0", &["sample_ratio"]);
    file_fails("coordinator.endpoints = ['a:1']", &["http://"]);
    file_fails("coordinator.endpoints = ['http://u:p@a:1']", &["coordinator.password_file"]);
    let missing = Sources { file: Some("/nonexistent.toml".into()), ..Sources::default() };
    assert!(matches!(load::<Config>(missing), Err(ConfigError::Unreadable { .. })));
}

#[test]
fn secrets_are_not_shown() {
    let loaded = load::<Config>(variables(&[("QUARTET_SIGNING_SECRET", "hunter2")])).unwrap();
    let shown = show(&loaded.effective);
    assert!(shown.contains("signing_secret = \"***\"") && !shown.contains("hunter2"), "{shown}");
}

#[test]
fn default_file_must_list_every_key_with_its_default() {
    let settings = load::<Config>(Sources::default()).unwrap().effective;
    let complete = show(&settings).replace("# signing_secret is not set", "# signing_secret = ''");
    check_default_file::<Config>(&complete).unwrap();
    let different = complete.replace("max_deliveries = 5", "max_deliveries = 6");
    assert!(check_default_file::<Config>(&different).unwrap_err().contains("the default is 5"));
    let shorter = complete.replace("max_deliveries = 5", "");
    assert!(check_default_file::<Config>(&shorter).unwrap_err().contains("max_deliveries"));
}

fn assignments(assignments: &[&str]) -> Sources {
    Sources {
        assignments: assignments.iter().map(|&text| text.into()).collect(),
        ..Sources::default()
    }
}

#[test]
fn unknown_variable_warns_with_suggestion() {
    let sources = variables(&[
        // One underscore where two belong is the usual mistake.
        ("QUARTET_LIMITS_MAX_BODY_BYTES", "5"),
        ("QUARTET_COORDINATOR", "hunter2"),
        ("QUARTET_TOKEN", "hunter2"),
        ("QUARTET_BROKER_SERVICE_HOST", "10.0.0.1"),
        ("QUARTET_BROKER_PORT", "tcp://10.0.0.1:7070"),
        ("QUARTET_BROKER_PORT_7070_TCP_PROTO", "tcp"),
    ]);
    let warnings = variable_warnings::<Config>(&sources.variables);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].ends_with("did you mean `QUARTET_LIMITS__MAX_BODY_BYTES`?"));
    assert!(warnings[1].starts_with("QUARTET_COORDINATOR: ") && !warnings[1].contains("hunter2"));
    assert_eq!(load::<Config>(sources).unwrap().config, Config::default());
}

#[test]
fn map_entries_from_file_variables_and_flags_are_merged() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}[upstreams.my-Shop]\r\nzone = 'a'\r\n").unwrap();
    let mut sources = variables(&[("QUARTET_UPSTREAMS__MY_SHOP__ENDPOINTS", "http://a,http://b")]);
    sources.file = Some(file.path().into());
    sources.assignments = assignments(&[
        "upstreams.my-Shop.weight=3",
        r#"upstreams."v1.cart".endpoints=["http://c"]"#,
        "labels=a=x,b=y",
        "labels.c=007",
    ])
    .assignments;
    let loaded = load::<Config>(sources).unwrap();
    let endpoints = vec!["http://a".to_owned(), "http://b".to_owned()];
    assert_eq!(
        loaded.config.upstreams["my-Shop"],
        Upstream { endpoints, weight: 3, zone: "a".into() }
    );
    assert_eq!(loaded.config.upstreams["v1.cart"].endpoints, ["http://c"]);
    let shown = show(&loaded.effective);
    assert!(shown.contains(r#"labels = { "a" = "x", "b" = "y", "c" = "007" }"#), "{shown}");
    assert_eq!(parse::<Config>(&shown).unwrap(), loaded.config);
}

#[test]
fn list_entries_are_set_by_index() {
    let mut sources = variables(&[
        ("QUARTET_MEMBERS__1__URL", "http://b"),
        ("QUARTET_MEMBERS__1__NAME", "b"),
        ("QUARTET_MEMBERS", "[{ name = 'a', url = 'http://old' }]"),
    ]);
    sources.assignments = vec!["members[0].url=http://a".into()];
    let member = |name: &str| Member { name: name.into(), url: format!("http://{name}") };
    assert_eq!(load::<Config>(sources).unwrap().config.members, [member("a"), member("b")]);
}

#[test]
fn invalid_entry_names_its_key() {
    fails(assignments(&["upstreams.shop.endpoint=x"]), &["upstreams.shop", "`endpoint`"]);
    fails(assignments(&["upstreams.shop.weight=heavy"]), &["upstreams.shop.weight", "heavy"]);
    fails(assignments(&["members.2.name=c"]), &["`members.2.name`", "use 0 to 0"]);
    fails(assignments(&["members.0.name=a"]), &["members", "url"]);
}

#[test]
fn listen_address_is_resolved_before_authentication_check() {
    let config = parse::<Config>("listen = 'localhost:1'\npeer_listen = 'localhost:2'").unwrap();
    assert_eq!(config.base.peer_listen.to_string(), "127.0.0.1:2");
    fails(variables(&[("QUARTET_LISTEN", ":1")]), &["listen = 0.0.0.0:1", "--insecure"]);
    fails(assignments(&["peer_listen=:2"]), &["peer_listen = 0.0.0.0:2", "peer_tls"]);
    let overridden = assignments(&["listen=nonsense", "listen=:1", "insecure=true"]);
    assert_eq!(load::<Config>(overridden).unwrap().config.base.listen.to_string(), "0.0.0.0:1");
}

#[test]
fn numbers_in_lists_of_addresses_and_names_are_read_as_text() {
    let toml = "metrics_listen = [9090]\npeer_tls.allowed_common_names = [7]";
    let base = parse::<Config>(toml).unwrap().base;
    assert_eq!(base.metrics_listen, ["9090"]);
    assert_eq!(base.peer_tls.policy.allowed_common_names, ["7"]);
}

#[test]
fn force_new_cluster_is_unknown_unless_service_supports_it() {
    file_fails("force_new_cluster = true", &["unknown setting `force_new_cluster`"]);
}

#[test]
fn duplicate_key_error_names_key_and_line() {
    file_fails("topic = 'a'\ntopic = 'b'", &["toml:2", "duplicate key `topic`"]);
    file_fails("labels = {}\n\n[labels]", &["toml:3", "duplicate key `labels`"]);
    file_fails("[retry]\n[retry]", &["toml:2", "duplicate key `retry`"]);
}

#[test]
fn commented_default_with_wrong_value_is_rejected() {
    let error = check_default_file::<Config>("# Retries.\n#[retry]\n#initial_ms = 1").unwrap_err();
    assert!(error.contains("the default is 10"), "{error}");
}

#[test]
fn listen_name_is_advertised_if_certificate_requires_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.pem");
    let files = format!("certificate_file = '{}'\nkey_file = 'node.key'", path.display());
    let listen = "listen = 'LocalHost.:1'\npeer_listen = 'localhost:2'";
    let toml = format!("{listen}\n[tls]\n{files}\n[peer_tls]\n{files}\nca_file = 'ca.pem'");
    for (names, host) in [
        ("localhost", "localhost"),
        ("127.0.0.1", "127.0.0.1"),
        ("localhost,127.0.0.1", "127.0.0.1"),
    ] {
        let names: Vec<_> = names.split(',').map(str::to_owned).collect();
        let certificate = rcgen::generate_simple_self_signed(names).unwrap().cert;
        std::fs::write(&path, certificate.pem()).unwrap();
        let mut base = parse::<Config>(&toml).unwrap().base;
        assert_eq!(base.client_url(base.listen, None), format!("https://{host}:1"));
        assert_eq!(base.peer_url(base.peer_listen), format!("https://{host}:2"));
        assert_eq!(base.advertised_authority("127.0.0.1:3".parse().unwrap()), format!("{host}:3"));
        assert_eq!(base.verifiable_host("127.0.0.2", 1), "127.0.0.2");
        base.advertise = "127.0.0.1:1".to_owned();
        assert_eq!(base.client_url(base.listen, None), "https://127.0.0.1:1");
    }
    let plain = parse::<Config>(listen).unwrap().base;
    assert_eq!(plain.client_url(plain.listen, None), "http://127.0.0.1:1");
}
