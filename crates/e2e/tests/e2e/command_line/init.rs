//! Real services that run from the output of `quartet init`.

use std::fs;
use std::process::{Command, Output};

use testkit::{Process, binary, eventually_blocking, free_port};

use super::WAIT_TIMEOUT;
use super::ports::Reservation;

const SERVICES: [&str; 4] = ["coordinator", "broker", "replica", "gateway"];
const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
/// Gives the last host the secrets of another cluster.
const OTHER_CA: &str =
    "quartet init --out other --hosts 127.0.0.3 && cp other/*/secrets/* out/127.0.0.3/secrets";

struct Deployment {
    processes: Vec<Process>,
    directory: tempfile::TempDir,
    ports: Reservation,
}

impl Deployment {
    /// Writes the files without starting a node.
    fn new(hosts: &[&str], services: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let deployment = Self { processes: Vec::new(), directory, ports: Reservation::new() };
        deployment.ok(&format!(
            "quartet init --out out --hosts {} --only {} --port-offset {}",
            hosts.join(","),
            services.join(","),
            deployment.ports.offset
        ));
        deployment
    }

    fn start(hosts: &[&str], services: &[&str]) -> Self {
        let mut deployment = Self::new(hosts, services);
        for host in hosts {
            deployment.start_host(host, services);
        }
        deployment.until("quartet doctor | grep 'No problems found'");
        deployment
    }

    fn start_host(&mut self, host: &str, services: &[&str]) {
        for service in services {
            let program = format!("quartet-{service}");
            let config = format!("out/{host}/{service}.toml");
            let report = self.ok(&format!("{program} check-config --config {config} 2>&1"));
            assert!(!report.contains("warning"), "{report}");
            let mut command = Command::new(binary(&program));
            command.args(["--config", &config]).current_dir(self.directory.path());
            command.env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
            let log = self.directory.path().join(format!("{service}-{host}.log"));
            self.processes.push(Process::spawn(program, &mut command, log).unwrap());
        }
    }

    /// Runs a script in the administrator's environment.
    fn shell(&self, script: &str) -> Output {
        let script = format!("PATH=$0:$PATH\n[ ! -d out ] || . out/admin/env\n{script}");
        let mut command = Command::new("sh");
        command.args(["-ec", &script]).arg(binary("quartet").parent().unwrap());
        command.current_dir(self.directory.path()).output().unwrap()
    }

    fn ok(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn until(&self, script: &str) {
        eventually_blocking(WAIT_TIMEOUT, script, || self.shell(script).status.success());
    }

    fn url(&self, host: &str, port: u16) -> String {
        format!("https://{host}:{}", port + self.ports.offset)
    }
}

#[test]
fn three_hosts_serve_administrator_and_reject_anonymous_client() {
    let cluster = Deployment::start(&HOSTS, &SERVICES);
    cluster.until("quartet queue create jobs && quartet kv --store replica put a b --ack all");
    cluster.until("quartet route put shop --path-prefix /shop --to http://127.0.0.1:9");
    cluster.until("quartet rpc --respond-async echo '{}' > call");
    cluster.until("quartet rpc --result $(cat call)");
    let queue = cluster.url(HOSTS[1], 7070) + "/v1/queues/jobs";
    cluster.until(&format!("curl -f --noproxy '*' -K out/admin/curlrc {queue}"));
    cluster.ok("quartet --token '' queue show jobs 2>&1 | grep '(401 '");
    for name in ["services", "gateway", "archive"] {
        let file = format!("out/127.0.0.1/secrets/{name}.token");
        cluster.ok(&format!("quartet --token-file {file} queue show jobs 2>&1 | grep '(403 '"));
    }
    for purpose in ["sslserver", "sslclient"] {
        cluster.ok(&format!(
            "openssl verify -x509_strict -purpose {purpose} -CAfile out/admin/ca.pem \
             out/*/secrets/node.pem"
        ));
    }
}

#[test]
fn single_replica_with_manual_failover_becomes_primary() {
    let mut cluster = Deployment::new(&HOSTS[..1], &["replica"]);
    cluster.ok("sed -i s/static/manual/ out/*/replica.toml && grep manual out/*/replica.toml");
    cluster.start_host(HOSTS[0], &["replica"]);
    cluster.until("quartet kv --store replica put a b");
}

#[test]
fn added_replica_host_replaces_first_one_and_archiver_follows() {
    let mut cluster = Deployment::new(&HOSTS[..1], &["replica"]);
    cluster.ok("quartet init --out out --hosts 127.0.0.2 | grep '^  ' > steps");
    cluster.ok("sed -i s/static/manual/ out/*/replica.toml");
    cluster.start_host(HOSTS[0], &["replica"]);
    let first = cluster.url(HOSTS[0], 6300);
    cluster.until(&format!("quartet --endpoint {first} kv --store replica put kept 1"));
    let metrics = format!("127.0.0.1:{}", free_port());
    let directory = cluster.directory.path();
    let mut command = Command::new(binary("quartet-backup"));
    command.args(["run", "--endpoint", &first, "--listen", &metrics]);
    command.arg("--to").arg(directory.join("archive"));
    command.arg("--secrets-dir").arg(directory.join("out/127.0.0.1/secrets"));
    let _archiver = Process::spawn("archiver", &mut command, directory.join("log")).unwrap();

    cluster.until(". ./steps");
    cluster.start_host(HOSTS[1], &["replica"]);
    let quartet = format!("quartet --endpoint {}", cluster.url(HOSTS[1], 6300));
    cluster.until(&format!("{quartet} replica member list | grep -E 'replica-2 +replica +yes'"));
    let stored = format!(
        "curl -fs --noproxy '*' {metrics}/metrics | grep '^archiver_stored_bytes_total.*changes'"
    );
    // The first batch may have been requested earlier.
    let archive_two_batches = |cluster: &Deployment| {
        let put = format!("{quartet} kv --store replica put a b");
        for _ in 0..2 {
            cluster.until(&format!("{put}; {stored} > before"));
            cluster.until(&format!("{put}; sleep 0.5; {stored} > after; ! cmp before after"));
        }
    };
    archive_two_batches(&cluster);
    cluster.until(&format!(
        "{quartet} replica member remove replica-1 2>&1 | grep -e 'removed member' -e '(404 '"
    ));
    drop(cluster.processes.remove(0));
    archive_two_batches(&cluster);
    cluster.until(&format!("{quartet} kv --store replica get kept"));
}

#[test]
fn doctor_names_setting_that_isolates_member() {
    let mistakes = [
        ("sed -i 's/^token = ./&x/' out/127.0.0.3/broker.toml", "compare cluster.token"),
        (OTHER_CA, "compare the peer_tls"),
    ];
    for (mistake, cause) in mistakes {
        let mut cluster = Deployment::new(&HOSTS, &["broker"]);
        cluster.ok(mistake);
        for host in HOSTS {
            cluster.start_host(host, &["broker"]);
        }
        cluster.until(&format!("quartet --output json doctor | grep '{cause}'"));
    }
}

#[test]
fn doctor_names_running_member_with_other_ca() {
    let mut cluster = Deployment::start(&HOSTS, &["broker"]);
    cluster.processes.pop();
    cluster.ok(OTHER_CA);
    cluster.start_host(HOSTS[2], &["broker"]);
    cluster.until("quartet --output json doctor | grep 'broker-3: TLS handshake failed'");
}

#[test]
fn doctor_reports_rejected_tokens_and_failing_reload() {
    let cluster = Deployment::start(&HOSTS, &SERVICES);
    cluster.ok(
        "for file in out/*/secrets/gateway.token; do cp out/*.1/secrets/archive.token $file; done",
    );
    cluster.ok("cd out/127.0.0.3/secrets; echo wrong > node.pem; cp archive.token services.token");
    for cause in ["cannot reload", "not registered in", "service_token"] {
        cluster.until(&format!("quartet --output json doctor | grep '{cause}'"));
    }
}

#[test]
fn selected_services_need_no_others() {
    for service in SERVICES {
        Deployment::start(&HOSTS[..1], &[service]);
    }
    let cluster = Deployment::start(&HOSTS, &["replica", "gateway"]);
    cluster.until("quartet kv --store replica put a b --ack all");
}

#[test]
fn doctor_without_gateway_reports_unreachable_endpoint() {
    let cluster = Deployment::start(&HOSTS[..1], &["broker"]);
    let closed = cluster.url(HOSTS[0], 17070);
    cluster.ok(&format!("quartet doctor --endpoint $QUARTET_ENDPOINT,{closed} | grep -F {closed}"));
}

#[test]
fn added_host_joins_with_printed_commands_and_accepts_existing_tokens() {
    let services = ["coordinator", "broker"];
    let mut cluster = Deployment::start(&HOSTS, &services);
    cluster.until("quartet queue create jobs && quartet kv put color blue");
    let token = cluster.ok("quartet token new app --role read --dir out");
    fs::write(cluster.directory.path().join("app"), format!("\u{feff}{} \r\n", token.trim()))
        .unwrap();
    let steps = cluster.ok("quartet init --out out --hosts 127.0.0.4");
    for command in steps.lines().filter(|line| line.starts_with("  ")) {
        cluster.until(command);
    }
    cluster.start_host("127.0.0.4", &services);
    let app =
        |port| format!("quartet --token-file app --endpoint {}", cluster.url("127.0.0.4", port));
    cluster.until(&format!("{} kv get color && {} queue show jobs", app(2379), app(7070)));

    cluster.ok("for name in app admin services archive; do quartet token rm $name --dir out; done");
    cluster.until(&format!("{} queue show jobs 2>&1 | grep '(401 '", app(7070)));
    cluster.ok("quartet --token '' queue show jobs 2>&1 | grep '(401 '");
}

#[test]
fn rotation_replaces_ca_and_tokens_of_running_service() {
    let cluster = Deployment::start(&HOSTS[..1], &["coordinator"]);
    let advance = "quartet init --out out --rotate ca; quartet init --out out --rotate tokens";
    cluster.ok("cp -r out/admin old");
    cluster.ok(advance);
    cluster.ok("quartet kv put step 1");
    cluster.ok(advance);
    cluster.ok("quartet --token-file old/admin.token kv put step 2");
    cluster.until("quartet --ca-file out/ca/next.pem kv put step 2");
    cluster.ok(advance);
    cluster.until("quartet --token-file old/admin.token kv get step 2>&1 | grep '(401 '");
    assert!(!cluster.shell("quartet --ca-file old/ca.pem kv get step").status.success());
    cluster.ok("quartet init --out out --renew; quartet kv put step 3");
}
