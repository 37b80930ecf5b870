//! Members that are started with the command lines that kubeadm writes for etcd.

use std::path::PathBuf;
use std::process::Command;

use futures_util::future::join_all;
use reqwest::Client;
use serde_json::{Value, json};
use testkit::{Process, eventually, free_ports};

use crate::cluster_fixture::{send, status_of};
use crate::pki::Pki;
use crate::process::{command, start};
use crate::stream::StreamReader;

/// The flags that differ between the etcd versions.
const ETCD_3_5: [&str; 2] = [
    "--experimental-initial-corrupt-check=true",
    "--experimental-watch-progress-notify-interval=5s",
];
pub(crate) const ETCD_3_6: [&str; 2] =
    ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"];

/// A control-plane node. A loopback address other than 127.0.0.1 stands for its own address.
pub(crate) struct Host {
    name: String,
    ip: String,
    pub(crate) dir: PathBuf,
    ports: [u16; 3],
}

impl Host {
    pub(crate) fn new(pki: &Pki, number: u8) -> Self {
        let name = format!("cp{number}");
        let ip = format!("127.0.1.{number}");
        pki.issue(&name, &[&name, "localhost", &ip, "127.0.0.1"]);
        pki.issue(&format!("{name}-peer"), &[&name, "localhost", &ip, "127.0.0.1"]);
        let dir = PathBuf::from(pki.path(&name));
        std::fs::create_dir(&dir).unwrap();
        Self { name, ip, dir, ports: free_ports() }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("https://{}:{}{path}", self.ip, self.ports[0])
    }

    fn peer_url(&self) -> String {
        format!("https://{}:{}", self.ip, self.ports[1])
    }

    fn metrics_url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.ports[2])
    }

    pub(crate) fn arguments(&self, members: &[&Self]) -> Vec<String> {
        let name = &self.name;
        let url = self.url("");
        let peer_url = self.peer_url();
        let members: Vec<_> =
            members.iter().map(|host| format!("{}={}", host.name, host.peer_url())).collect();
        let arguments = format!(
            "--advertise-client-urls={url} --cert-file=../{name}.crt --client-cert-auth=true \
             --data-dir=data --initial-advertise-peer-urls={peer_url} --initial-cluster={} \
             --key-file=../{name}.key --listen-client-urls=https://127.0.0.1:{},{url} \
             --listen-metrics-urls={} --listen-peer-urls={peer_url} --name={name} \
             --peer-cert-file=../{name}-peer.crt --peer-client-cert-auth=true \
             --peer-key-file=../{name}-peer.key --peer-trusted-ca-file=../ca.crt \
             --snapshot-count=10000 --trusted-ca-file=../ca.crt",
            members.join(","),
            self.ports[0],
            self.metrics_url(""),
        );
        arguments.split(' ').map(str::to_owned).collect()
    }

    pub(crate) fn command(&self, members: &[&Self], further: &[&str]) -> Command {
        let mut command = command(&self.dir);
        command.args(self.arguments(members)).args(further);
        command
    }

    pub(crate) async fn start(&self, members: &[&Self], further: &[&str]) -> Process {
        let process = start(self.command(members, further)).await;
        let probe = || Client::new().get(self.metrics_url("/readyz"));
        eventually("the member is ready", async || status_of(probe()).await == 200).await;
        process
    }

    /// Calls the JSON API and returns the status and the response.
    pub(crate) async fn call(&self, client: &Client, path: &str, body: Value) -> (u16, Value) {
        let (status, text) = send(client.post(self.url(path)).body(body.to_string())).await;
        (status, serde_json::from_str(&text).unwrap())
    }
}

/// Bootstraps three members with peer and client TLS.
pub(crate) async fn three_members(pki: &Pki) -> ([Host; 3], Vec<Process>) {
    let hosts = [1, 2, 3].map(|number| Host::new(pki, number));
    let members = hosts.each_ref();
    let processes = join_all(hosts.iter().map(|host| host.start(&members, &ETCD_3_6))).await;
    (hosts, processes)
}

#[tokio::test]
async fn first_node_listens_only_where_asked_and_requires_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let _process = host.start(&[&host], &ETCD_3_5).await;
    let client = pki.client(Some("kube-apiserver-etcd-client"));
    let anonymous = pki.client(None);
    for ip in ["127.0.0.1", &host.ip] {
        let url = format!("https://{ip}:{}/v1/kv/a", host.ports[0]);
        assert!(client.put(&url).body("1").send().await.unwrap().status().is_success());
        assert!(anonymous.get(&url).send().await.is_err());
    }
    for port in host.ports {
        assert!(tokio::net::TcpStream::connect(("127.0.1.9", port)).await.is_err());
    }
    let (_, list) = host.call(&client, "/v3/cluster/member/list", json!({})).await;
    assert_eq!(list["members"][0]["clientURLs"], json!([host.url("")]));
    assert_eq!(list["members"][0]["peerURLs"], json!([host.peer_url()]));

    for (path, status) in [
        ("/livez", 200),
        ("/readyz", 200),
        ("/health?exclude=NOSPACE&serializable=true", 200),
        ("/health?serializable=false", 200),
        ("/readyz?verbose&exclude=data_corruption", 200),
        ("/metrics", 200),
        ("/v1/kv/a", 404),
        ("/v1/snapshot", 404),
        ("/docs", 404),
    ] {
        assert_eq!(status_of(anonymous.get(host.metrics_url(path))).await, status, "{path}");
    }
    let range = anonymous.post(host.metrics_url("/v3/kv/range")).body(r#"{"key":"YQ=="}"#);
    assert_eq!(status_of(range).await, 404);
}

/// kubeadm adds the node as a learner, starts it, and then promotes it.
#[tokio::test]
async fn joining_node_is_added_as_learner_and_promoted() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let first = Host::new(&pki, 1);
    let second = Host::new(&pki, 2);
    let _first = first.start(&[&first], &ETCD_3_6).await;
    let client = pki.client(Some("kube-etcd-healthcheck-client"));
    first.call(&client, "/v3/kv/put", json!({ "key": "YQ==", "value": "MQ==" })).await;
    let learner = json!({ "peerURLs": [second.peer_url()], "isLearner": true });
    let (_, added) = first.call(&client, "/v3/cluster/member/add", learner).await;

    let further = [&ETCD_3_6[..], &["--initial-cluster-state=existing"]].concat();
    let _second = second.start(&[&first, &second], &further).await;
    let promote = json!({ "ID": added["member"]["ID"] });
    eventually("the learner is promoted", async || {
        first.call(&client, "/v3/cluster/member/promote", promote.clone()).await.0 == 200
    })
    .await;
    eventually("the new member serves the key", async || {
        let (_, range) = second.call(&client, "/v3/kv/range", json!({ "key": "YQ==" })).await;
        range["kvs"][0]["value"] == "MQ=="
    })
    .await;
}

#[tokio::test]
async fn progress_notify_interval_flag_sets_interval_of_idle_watches() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let _process = host.start(&[&host], &["--watch-progress-notify-interval=100ms"]).await;
    let create = json!({ "create_request": { "key": "YQ==", "progress_notify": true } });
    let watch = pki.client(Some("app")).post(host.url("/v3/watch")).body(create.to_string());
    let mut stream = StreamReader::open(watch).await;
    assert_eq!(stream.message().await["created"], true);
    assert_eq!(stream.message().await, json!({}), "a notification has only a header");
}

#[tokio::test]
async fn healthcheck_reaches_node_that_requires_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path());
    let host = Host::new(&pki, 1);
    let _process = host.start(&[&host], &[]).await;
    let passes = |arguments: &[String]| {
        command(&host.dir).arg("healthcheck").args(arguments).output().unwrap().status.success()
    };
    let mut server_flags = host.arguments(&[&host]);
    assert!(passes(&server_flags), "through the metrics listener");
    server_flags.push("--listen-metrics-urls=".to_owned());
    assert!(passes(&server_flags), "with the server's certificate");

    let with = |[certificate, key]: [String; 2]| {
        let listen = format!("--listen=127.0.0.1:{}", host.ports[0]);
        passes(&[listen, format!("--cert-file={certificate}"), format!("--key-file={key}")])
    };
    assert!(with(pki.issue("probe", &[])));
    let other_dir = tempfile::tempdir().unwrap();
    assert!(!with(Pki::new(other_dir.path()).issue("probe", &[])));
}
