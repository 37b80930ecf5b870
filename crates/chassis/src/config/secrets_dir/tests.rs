//! Tests of `secrets_dir`, on released types, which pass through the same loader as settings.

use serde::{Deserialize, Serialize};
use serde_json::json;
use tempfile::TempDir;

use super::{CA, CERTIFICATE, KEY, PRIVATE_KEY, SERVICES_TOKEN, TOKENS, warnings};
use crate::config::facade::Adapter;
use crate::config::{
    Auth, Base, Extensions, Loaded, ServiceConfig, ServiceSettings as _, Sources, load,
    setting_warnings, show,
};

const ALL: &[&str] = &[CA, CERTIFICATE, PRIVATE_KEY, SERVICES_TOKEN, TOKENS];

#[derive(Clone, Serialize, Deserialize)]
struct Config {
    #[serde(flatten)]
    base: Base,
    auth: Auth,
}

impl Default for Config {
    fn default() -> Self {
        Self { base: Base::new("trial", 7070, 7071), auth: Auth::default() }
    }
}

impl ServiceConfig for Config {
    const SERVICE: &'static str = "trial";

    fn base(&self) -> &Base {
        &self.base
    }

    fn auth(&self) -> Auth {
        self.auth.clone()
    }
}

/// Creates a host's directory, with a configuration file that names its secrets by a relative path.
fn host(files: &[&str]) -> TempDir {
    let host = tempfile::tempdir().unwrap();
    std::fs::write(host.path().join("trial.toml"), "secrets_dir = 'secrets/'").unwrap();
    std::fs::create_dir(host.path().join("secrets")).unwrap();
    for file in files {
        std::fs::write(host.path().join("secrets").join(file), "").unwrap();
    }
    host
}

fn sources(host: &TempDir, assignments: &[&str]) -> Sources {
    Sources {
        file: Some(host.path().join("trial.toml")),
        assignments: assignments.iter().map(ToString::to_string).collect(),
        ..Sources::default()
    }
}

fn load_host(host: &TempDir, assignments: &[&str]) -> Loaded<Adapter<Config>> {
    load(sources(host, assignments)).unwrap()
}

#[track_caller]
fn fails(host: &TempDir, assignments: &[&str], text: &str) {
    let error = load::<Adapter<Config>>(sources(host, assignments)).map(drop).unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
}

#[test]
fn files_supply_defaults_relative_to_configuration_file_without_warning() {
    let host = host(ALL);
    let Loaded { config, effective } = load_host(&host, &["listen=:1", "peer_listen=:2"]);
    let path = |file: &str| host.path().join("secrets").join(file).display().to_string();
    assert_eq!(config.base().tls.key_file, path(PRIVATE_KEY));
    assert_eq!(config.base().peer_tls.ca_file, path(CA));
    assert_eq!(config.base().coordinator.token_file, path(SERVICES_TOKEN));
    assert_eq!(config.base().tls.client_ca_file, "");
    assert_eq!(setting_warnings(&config, &effective), [""; 0]);
    assert_eq!(warnings(&effective), [""; 0]);
    let shown = show(&effective);
    assert!(shown.contains("# secrets_dir\n") && !shown.contains("***"), "{shown}");
}

#[test]
fn explicit_setting_overrides_its_pair_or_alternative() {
    let given = [
        "tls.certificate_file=own.pem",
        "tls.key_file=own.key",
        "peer_tls.certificate_file=",
        "auth.tokens_file=",
        "coordinator.user=root",
        "coordinator.password=secret",
    ];
    let mut effective = load_host(&host(ALL), &given).effective;
    effective.retain(|setting| setting.origin == KEY);
    let supplied: Vec<_> = effective.iter().map(|setting| setting.key.as_str()).collect();
    assert_eq!(supplied, ["coordinator.ca_file"]);
}

#[test]
fn incomplete_directory_or_conflicting_setting_is_rejected() {
    fails(&host(&[]), &[], "has none of the expected files");
    fails(&host(&[CA, CERTIFICATE]), &[], "has node.pem but no node.key");
    fails(&host(&[CA, PRIVATE_KEY]), &[], "has node.key but no node.pem");
    fails(&host(&[CERTIFICATE, PRIVATE_KEY]), &[], "has no ca.pem");
    fails(&host(ALL), &["tls.certificate_file=own.pem"], "must be set together");
    fails(&host(ALL), &["limits.rates_file=rates.toml"], "move the rate limits");
}

#[test]
fn missing_directory_is_accepted_only_for_other_host() {
    let host = host(&[]);
    std::fs::remove_dir(host.path().join("secrets")).unwrap();
    fails(&host, &[], "cannot read the directory");
    let other = Sources { is_for_other_host: true, ..sources(&host, &["listen=:1"]) };
    assert!(load::<Adapter<Config>>(other).unwrap().config.base().has_tls());
    std::fs::write(host.path().join("secrets"), "").unwrap();
    fails(&host, &[], "cannot read the directory");
}

#[test]
fn dangling_link_does_not_turn_authentication_off() {
    let host = host(&[CA]);
    std::os::unix::fs::symlink("missing", host.path().join("secrets").join(TOKENS)).unwrap();
    assert!(load_host(&host, &[]).config.auth().is_on());
}

#[test]
fn security_that_is_off_by_accident_is_reported() {
    let count =
        |files: &[&str], given: &[&str]| warnings(&load_host(&host(files), given).effective).len();
    assert_eq!(count(&[TOKENS], &[]), 1);
    assert_eq!(count(&[TOKENS], &["tls.certificate_file="]), 0);
    assert_eq!(count(ALL, &["tls.certificate_file=", "auth.tokens_file="]), 2);
}

#[test]
fn extension_fills_empty_fields_of_released_config() {
    let host = host(ALL);
    let secrets = json!({ "secrets_dir": host.path().join("secrets") });
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec!["https://127.0.0.1:1".to_owned()];
    config.base.coordinator.ca_file = "own.pem".to_owned();
    let adapter = Adapter::new(config, Extensions::default().with_service(&secrets)).unwrap();
    let adapter = adapter.with_secrets().unwrap();
    assert!(adapter.config.auth.tokens_file.ends_with(TOKENS));
    assert!(adapter.base().coordinator.key_file.ends_with(PRIVATE_KEY));
    assert_eq!(adapter.base().coordinator.ca_file, "own.pem");
}
