//! The configuration files under `deploy/` match the services' settings.

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::binary;

fn deploy(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(path)
}

/// Returns each effective setting (`key = value`) with its origin.
fn settings(service: &str, file: Option<PathBuf>) -> Vec<(String, String)> {
    let mut command = Command::new(binary(&format!("quartet-{service}")));
    command.arg("check-config").env_clear();
    if let Some(file) = file {
        command.arg("--config").arg(file);
    }
    let checked = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success(), "{service}: {stderr}");
    let lines = String::from_utf8(checked.stdout).unwrap();
    let setting = |line: &str| {
        let (setting, origin) = line.rsplit_once(" # ").expect("an origin");
        (setting.trim_end().to_owned(), origin.to_owned())
    };
    lines.lines().map(setting).collect()
}

#[test]
fn default_files_list_every_setting_with_its_default() {
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let defaults = settings(service, None);
        let packaged = deploy(&format!("config/{service}.toml"));
        let text = std::fs::read_to_string(&packaged).unwrap();
        assert_eq!(settings(service, Some(packaged)), defaults, "{service}.toml sets a value");

        let lines = text.lines().filter(|line| !line.starts_with("# "));
        let lines: Vec<_> = lines.map(|line| line.trim_start_matches('#')).collect();
        let uncommented = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&uncommented, lines.join("\n")).unwrap();
        let file = settings(service, Some(uncommented.path().to_owned()));
        for ((default, _), (of_file, origin)) in defaults.iter().zip(&file) {
            assert_eq!(of_file, default, "{service}");
            // The file cannot express an empty table.
            let empty = default.ends_with("{  }") || default.starts_with("# ");
            assert!(empty || origin != "default", "{service}.toml does not have: {default}");
        }
        assert_eq!(defaults.len(), file.len(), "{service}");
    }
}

#[test]
fn misspelled_key_error_suggests_correct_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("typo.toml");
    std::fs::write(&path, "data_dri = \"x\"\n").unwrap();
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let checked = Command::new(binary(&format!("quartet-{service}")))
            .args(["check-config", "--config"])
            .arg(&path)
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&checked.stderr).into_owned();
        assert!(!checked.status.success(), "{service}");
        assert!(stderr.contains("data_dir"), "{service}: {stderr}");
    }
}

/// A new certificate, CA or token setting fails this test until it has a file or an exception.
#[test]
fn secrets_dir_supplies_every_certificate_and_token_setting() {
    let directory = tempfile::tempdir().unwrap();
    let suffixes = ["ca_file", "certificate_file", "key_file", "token_file", "tokens_file"];
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let checked = Command::new(binary(&format!("quartet-{service}")))
            .args(["check-config", "--other-host", "--config"])
            .arg(deploy(&format!("config/{service}.toml")))
            .args(["--set", "coordinator.endpoints=https://127.0.0.1:1", "--secrets-dir"])
            .arg(directory.path().join("missing"))
            .env_clear()
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && !stderr.contains("no effect"), "{service}: {stderr}");
        for line in String::from_utf8(checked.stdout).unwrap().lines() {
            let key = line.split(' ').next().unwrap();
            // `check_ca_file` is supplied only if the directory exists. The cluster's CA is no ACME server.
            let is_exception =
                matches!(key, "tls.client_ca_file" | "check_ca_file" | "acme.ca_file")
                    || service == "gateway" && key.starts_with("peer_tls.");
            let is_supplied = !is_exception && suffixes.iter().any(|suffix| key.ends_with(suffix));
            assert_eq!(line.ends_with("# secrets_dir"), is_supplied, "{service}: {line}");
        }
    }
}
