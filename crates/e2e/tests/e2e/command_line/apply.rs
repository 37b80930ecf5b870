//! `quartet export` and `quartet apply`.

use std::fs::File;

use super::Cluster;
use crate::node::Node;

const SECRET: &str = "whsec_MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIz";

/// Every reference points to a later definition, and `ping` and `pong` form a cycle.
const SHOP: &str = r#"
[subscriptions."shop.orders".billing]
dead_letter = "jobs"
filter.region.prefix = "eu"
push = { url = "https://billing.invalid/hook", secret = "SECRET" }

[topics."shop.orders"]
partitions = 2

[queues]
jobs = { dead_letter = "ping", capacity.bytes = 18446744073709551615 }
ping.dead_letter = "pong"
pong.dead_letter = "ping"

[routes.shop]
match.path_prefix = "/shop"
service = "shop"
rewrite.request_headers.set.authorization = "hunter2"

[methods.price]
service = "shop"
path = "/price/{sku}"
data_schema = '{"properties": {"sku": {"enum": ["a", null]}}}'
"#;

impl Cluster {
    fn file(&self, text: &str) -> String {
        let path = self.data().join("shop.toml");
        std::fs::write(&path, text.replace("SECRET", SECRET)).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn apply(&self, text: &str, flags: &[&str]) -> String {
        self.ok(&[&["apply", "-f", &self.file(text)], flags].concat())
    }
}

fn start() -> Cluster {
    let cluster = Cluster::start(&["--only", "coordinator,broker,gateway"]);
    cluster.until(&["export", "--endpoint", &format!("127.0.0.1:{}", cluster.port(8080))]);
    cluster
}

#[test]
fn export_is_applied_as_no_op_and_recreates_everything() {
    let cluster = start();
    let planned = cluster.apply(SHOP, &["--dry-run"]);
    assert!(planned.contains("create topic shop.orders\n  + partitions = 2\n"), "{planned}");
    assert_eq!(cluster.ok(&["export"]), "");
    let applied = cluster.apply(SHOP, &[]);
    assert!(!applied.contains(SECRET) && !applied.contains("hunter2"), "{applied}");

    let exported = cluster.ok(&["export"]);
    assert!(!exported.contains("whsec_"), "{exported}");
    let json = cluster.ok(&["export", "--output", "json"]);
    // The last one shows that the others have kept the secret.
    for text in [&exported, &json, SHOP] {
        assert_eq!(cluster.apply(text, &[]), "0 created, 0 updated, 7 unchanged\n", "{text}");
    }
    let edited = exported.replace("partitions = 2", "partitions = 3").replace("/hook", "/v2");
    let changes = cluster.apply(&edited, &[]);
    assert!(changes.contains("update topic shop.orders\n  ~ partitions = 2 -> 3\n"), "{changes}");
    let restored = SHOP.replace("partitions = 2", "").replace("/hook", "/v2");
    assert_eq!(cluster.apply(&restored, &[]), "0 created, 0 updated, 7 unchanged\n");

    let empty = start();
    let file = empty.file(&exported);
    for flags in [&[][..], &["--dry-run"]] {
        let error = empty.error(&[&["apply", "-f", &file], flags].concat());
        assert!(error.contains("secret of subscription shop.orders/billing"), "{error}");
    }
    assert_eq!(empty.ok(&["export"]), "");
    let stdin = File::open(file).unwrap();
    let output =
        empty.command(&["apply", "-f", "-", "--allow-incomplete"]).stdin(stdin).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("rotate-secret shop.orders billing"));
    assert_eq!(empty.ok(&["export"]), exported);

    let broker = format!("--endpoint=127.0.0.1:{}", empty.port(7070));
    assert!(empty.error(&["export", &broker]).contains("no endpoint is a gateway"));
    assert!(empty.ok(&["export", &broker, "--only", "broker"]).contains("[queues.jobs]"));
}

#[test]
fn site_is_edited_exported_and_recreated() {
    let cluster = start();
    cluster.ok(&["site", "put", "*.Shop.Test.", "--require-https"]);
    cluster.ok(&["site", "put", "*.shop.test", "--response-header", "x-frame-options=DENY"]);
    let site = cluster.json(&["site", "show", "*.shop.test"]);
    assert_eq!(site["require_https"], true);
    assert_eq!(site["response_headers"]["x-frame-options"], "DENY");
    assert!(cluster.ok(&["site", "ls"]).contains("*.shop.test"));

    let exported = cluster.ok(&["export"]);
    assert_eq!(cluster.apply(&exported, &[]), "0 created, 0 updated, 1 unchanged\n");
    cluster.ok(&["site", "rm", "*.shop.test"]);
    assert!(cluster.error(&["site", "show", "*.shop.test"]).contains("does not exist"));
    cluster.apply(&exported, &[]);
    assert_eq!(cluster.json(&["site", "show", "*.shop.test"]), site);
}

#[test]
fn removal_of_empty_table_is_shown_and_doctor_names_open_canary() {
    const ROUTE: &str = "[routes.shop]\nmatch.path_prefix = '/shop'\nservice = 'shop'\n";
    let cluster = start();
    cluster.apply(&format!("{ROUTE}sticky = {{}}\nauth.allow = ['::1']"), &[]);
    let planned = cluster.apply(ROUTE, &["--dry-run"]);
    assert!(planned.contains("  - auth.allow = [\"::1\"]\n  - sticky = {}\n"), "{planned}");

    let canary = "[routes.canary]\nmatch = { path_prefix = '/shop', headers.x-canary = '*' }\n";
    cluster.apply(&format!("{canary}service = 'next'"), &[]);
    let report = cluster.command(&["doctor"]).output().unwrap().stdout;
    let report = String::from_utf8_lossy(&report);
    assert!(report.contains("route canary has no authentication"), "{report}");
}

#[test]
fn bad_file_changes_nothing_and_names_resource_and_line() {
    let cluster = start();
    cluster.apply("[topics.t]\npartitions = 2", &[]);
    let before = cluster.ok(&["export"]);
    for (definition, expected) in [
        ("[queues.z]\nfifo = true\nretry.typo = 1", "4: queue z: invalid field `retry.typo`"),
        ("[queues.z]\nmax_deliveries = 0", "3: queue z: max_deliveries must be"),
        ("[queues.z]\ndead_letter = 'gone'", "3: queue z: dead-letter queue `gone` does not"),
        ("[queues.z]\nreplicas = 5", "3: queue z: 5 replicas require"),
        ("[topics.t]\npartitions = 1", "3: topic t: topic `t` has 2 partitions"),
        ("[topics.u]\npartitions = 0\n[subscriptions.u.s]", "3: topic u: partitions must be"),
        ("[subscriptions.gone.s]", "2: subscription gone/s: topic `gone` does not exist"),
        ("[routes.r]\nmatch.host = 'a'\nendpoints = ['a:1']", "4: route r: endpoints: invalid"),
        ("[methods.echo]\nservice = 's'\npath = '/'", "2: method echo: method `echo` is built in"),
    ] {
        let file = cluster.file(&format!("[queues.a]\n{definition}"));
        let error = cluster.error(&["apply", "-f", &file]);
        assert!(error.contains(&format!("toml:{expected}")), "{error}");
        assert!(error.contains("has 1 error"), "{error}");
    }
    assert_eq!(cluster.ok(&["export"]), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permission_is_found_before_first_write() {
    let cli = Cluster::new();
    let tokens = cli.data().join("tokens.toml");
    let new = ["token", "new", "team", "--role", "admin", "--prefix", "a", "--file"];
    let token = cli.ok(&[&new[..], &[tokens.to_str().unwrap()]].concat());
    let broker = Node::start_with("broker", &format!("[auth]\ntokens_file = {tokens:?}")).await;
    let url = broker.url("");
    let file = cli.file("[queues.a]\n[queues.b]");
    let error = cli.error(&["--endpoint", &url, "--token", token.trim(), "apply", "-f", &file]);
    assert!(error.contains("toml:2: queue b: token `team`"), "{error}");
    let queue = broker.get("/v1/queues/a").bearer_auth(token.trim()).send().await.unwrap();
    assert_eq!(queue.status(), 404);
}
