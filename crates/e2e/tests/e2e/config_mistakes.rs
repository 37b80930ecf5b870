//! `check-config` on the output of `quartet init` after one ordinary mistake. No node is started.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use testkit::binary;

const MISTAKES: &str = include_str!("config_mistakes.txt");

/// Writes a cluster, enters its first host, and defines the commands that the table uses.
const PRELUDE: &str = r#"
PATH=$0:$PATH
umask 077
quartet init --out out --hosts a.test,b.test,c.test >/dev/null 2>&1
cd out/a.test
edit() { sed -i "$1" ./*.toml; }
use() { cp "$1.pem" secrets/node.pem; cp "$1.key" secrets/node.key; }
issue() {
    name=$1 issuer=$2 extension=$3
    openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name" \
        -keyout "$name.key" -out "$name.pem" -CA "$issuer.pem" -CAkey "$issuer.key" \
        -addext subjectAltName=DNS:a.test -addext "$extension" 2>/dev/null
    use "$name"
}
check() {
    service=$1
    shift
    "quartet-$service" check-config --config "$service.toml" "$@" >/dev/null
}
cp secrets/ca.pem ../ca/ca.key .
"#;

/// Writes self-signed certificates with dates that `openssl req` cannot set.
#[allow(clippy::disallowed_methods, reason = "the programs read the system clock")]
fn write_dated_certificates(directory: &Path) {
    let now = date_time_ymd(1970, 1, 1)
        + SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
    let day = Duration::from_secs(86_400);
    for (name, end) in [("expired", now - day), ("ending", now + day), ("future", now + day * 400)]
    {
        let mut params = CertificateParams::new(vec!["a.test".to_owned()]).expect("a valid name");
        params.not_before = end - day * 365;
        params.not_after = end;
        let key = KeyPair::generate().expect("a key pair");
        let certificate = params.self_signed(&key).expect("a certificate");
        fs::write(directory.join(format!("{name}.pem")), certificate.pem())
            .expect("a writable directory");
        fs::write(directory.join(format!("{name}.key")), key.serialize_pem())
            .expect("a writable directory");
    }
}

/// Returns the exit code and the standard error.
fn run(script: &str) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    write_dated_certificates(directory.path());
    let mut command = Command::new("sh");
    command
        .args(["-ec", &format!("{PRELUDE}{script}")])
        .arg(binary("quartet").parent().expect("a parent directory"));
    let output = command.current_dir(directory.path()).output().expect("the shell starts");
    (output.status.code(), String::from_utf8(output.stderr).expect("UTF-8 output"))
}

#[test]
fn each_mistake_is_reported_with_its_severity() {
    let mut failures = Vec::new();
    for row in MISTAKES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let columns: Vec<&str> = row.split(" | ").collect();
        let [severity, script, messages @ ..] = columns.as_slice() else { panic!("{row}") };
        let expected = if *severity == "error" { 2 } else { 0 };
        let (code, report) = run(script);
        if code != Some(expected) || !messages.iter().all(|message| report.contains(*message)) {
            failures.push(format!("{row}\nexit code {code:?}\n{report}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn own_key_is_not_reported_as_key_of_ca() {
    let script = "check gateway --set callbacks.ca_file=secrets/node.pem";
    assert_eq!(run(script), (Some(0), String::new()));
}

#[test]
fn output_of_init_has_no_findings() {
    let script = r#"
cd ../..
init() {
    out=$1
    shift
    quartet init --out "$out" "$@" >/dev/null 2>&1
    for file in "$out"/*.*/*.toml; do
        (cd "$(dirname "$file")" && check "$(basename "$file" .toml)")
    done
}
init out --hosts d.test
for kind in ca ca ca tokens tokens tokens; do init out --rotate $kind; done
init loopback --hosts 127.0.0.1,127.0.0.2,127.0.0.3
for only in coordinator broker replica gateway broker,gateway coordinator,gateway; do
    init $only --hosts a.test,b.test --only $only
done
"#;
    assert_eq!(run(script), (Some(0), String::new()));
}
