use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use clap::Parser as _;

use super::{Directory, execute};
use crate::args::{Args, Command};
use crate::token_secret;

/// Returns the number of written files.
fn init(path: &Path, flags: &str) -> anyhow::Result<usize> {
    let mut line = vec!["quartet", "init", "--out", path.to_str().unwrap()];
    line.extend(flags.split_whitespace());
    let Command::Init(args) = Args::try_parse_from(line)?.command else { panic!("not init") };
    let mut out = Directory { path: path.to_owned(), written: Vec::new() };
    execute(&args, 0, &mut out)?;
    Ok(out.written.len())
}

fn read(out: &Path, file: &str) -> String {
    fs::read_to_string(out.join(file)).unwrap()
}

#[test]
fn invalid_input_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let cases = ",|..|../a|a/b|a..b|a,A.|Admin|ca|a:7070|https://a|0.0.0.0|::|10.0.0.256|10.1|*.a|\
                 a,127.0.0.1|localhost,127.0.0.1|a --renew|a --names b:1|a --archive here|a --only x";
    for case in cases.split('|') {
        assert!(init(&out, &format!("--hosts {case}")).is_err(), "{case}");
        assert!(!out.exists(), "{case}");
    }
}

#[test]
fn rotation_removes_old_ca_whatever_its_line_ends() {
    for line_end in [" \n", "\r\n", "\r", "\n\n"] {
        for file in ["ca/ca.pem", "a/secrets/ca.pem"] {
            let dir = tempfile::tempdir().unwrap();
            let out = dir.path();
            init(out, "--hosts a --only broker").unwrap();
            fs::write(out.join(file), read(out, file).replace('\n', line_end)).unwrap();
            for _step in 0..3 {
                init(out, "--rotate ca").unwrap();
            }
            assert_eq!(
                read(out, "a/secrets/ca.pem"),
                read(out, "ca/ca.pem"),
                "{file} {line_end:?}"
            );
        }
    }
}

#[test]
fn secrets_are_private_and_administrative_ones_stay_off_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path();
    init(out, "--hosts a").unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for directory in ["a/secrets", "admin", "ca"] {
        assert_eq!(mode(&out.join(directory)), 0o700);
        for entry in fs::read_dir(out.join(directory)).unwrap() {
            assert_eq!(mode(&entry.unwrap().path()), 0o600);
        }
    }
    for entry in fs::read_dir(out.join("a/secrets")).unwrap() {
        let text = fs::read_to_string(entry.unwrap().path()).unwrap();
        assert!(!text.contains(read(out, "ca/ca.key").trim()));
        assert!(!text.contains(read(out, "admin/admin.token").trim()));
    }
}

#[test]
fn later_run_writes_only_missing_files() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path();
    init(out, "--hosts a,b,c").unwrap();
    fs::write(out.join("a/broker.toml"), "# edited").unwrap();
    assert_eq!(init(out, "--hosts C,b,a").unwrap(), 0);
    let original = read(out, "b/broker.toml");
    fs::remove_dir_all(out.join("b")).unwrap();
    init(out, "--hosts d").unwrap();
    assert_eq!(read(out, "a/broker.toml"), "# edited");
    assert_eq!(read(out, "b/broker.toml").replace(", \"https://d:2379\"", ""), original);
    assert!(read(out, "d/broker.toml").contains("initial_state = \"existing\""));
    for flags in ["--only broker", "--names lb", "--days 5", "--archive /other"] {
        assert!(init(out, flags).is_err(), "{flags}");
    }
    assert_eq!(init(out, "--renew --names lb").unwrap(), 4);
    fs::remove_dir_all(out.join("ca")).unwrap();
    assert!(init(out, "--hosts e").is_err(), "a second CA would split the cluster");
}

#[test]
fn initial_and_added_coordinators_give_each_consul_host_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path();
    init(out, "--hosts a").unwrap();
    init(out, "--hosts b").unwrap();
    for file in ["a/coordinator.toml", "b/coordinator.toml"] {
        let settings: toml::Table = toml::from_str(&read(out, file)).unwrap();
        assert_eq!(settings["consul"]["host_nodes"].as_bool(), Some(true), "{file}");
    }
}

#[test]
fn consecutive_token_steps_accept_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path();
    init(out, "--hosts a").unwrap();
    let presented = || token_secret::hash(read(out, "a/secrets/services.token").trim());
    let accepted = || read(out, "a/secrets/tokens.toml");
    let first = presented();
    for _ in 0..3 {
        let old_presented = presented();
        let old_accepted = accepted();
        let old_keys = read(out, "a/secrets/sealing.key");
        init(out, "--rotate tokens").unwrap();
        let keys = read(out, "a/secrets/sealing.key");
        assert!(accepted().contains(&old_presented) && old_accepted.contains(&presented()));
        assert!(keys.contains(old_keys.lines().next().unwrap()));
        assert!(old_keys.contains(keys.lines().next().unwrap()));
    }
    assert!(!accepted().contains(&first));
    assert!(read(out, "admin/curlrc").contains(read(out, "admin/admin.token").trim()));
}

#[test]
fn ca_rotation_keeps_additions_and_resumes_after_interruption() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path();
    init(out, "--hosts a").unwrap();
    let old = read(out, "ca/ca.pem");
    fs::write(out.join("a/secrets/ca.pem"), old.replace('\n', "\r\n") + "addition").unwrap();
    let record = read(out, "ca/cluster.toml");
    init(out, "--rotate ca").unwrap();
    fs::write(out.join("ca/cluster.toml"), record).unwrap();
    for _ in 0..3 {
        init(out, "--rotate ca").unwrap();
    }
    let new = read(out, "ca/ca.pem");
    assert_ne!(new, old);
    assert_eq!(read(out, "a/secrets/ca.pem"), format!("addition\n{new}"));
}
