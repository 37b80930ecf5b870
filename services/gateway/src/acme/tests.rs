//! Tests against a fake coordinator and a CA that rejects every request. `scripts/clients/acme`
//! tests orders against Pebble.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use chassis::clock::Clock;
use client::credentials::FileWatcher;
use client::etcd::Etcd;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use telemetry::metrics::Registry;
use tempfile::TempDir;
use testkit::{FakeEtcd, eventually};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::certificate::Certificate;
use super::lock::Lock;
use super::record::Record;
use super::secrets::Secrets;
use super::state::{HostState, StoredCertificate};
use super::*;
use crate::upstream::pool::Tasks;

const HOST: &str = "shop.test";
const SECRET: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const OTHER_SECRET: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
/// 2030-01-01 and 2031-01-01.
const START_MS: u64 = 1_893_456_000_000;
const END_MS: u64 = 1_924_992_000_000;

struct Fixture {
    coordinator: FakeEtcd,
    directory: String,
    requests: Arc<AtomicUsize>,
    files: TempDir,
    clock: Clock,
    tasks: Tasks,
}

impl Fixture {
    async fn new() -> Self {
        let tasks = Tasks { tracker: TaskTracker::new(), stop: CancellationToken::new() };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let directory = format!("http://{}/dir", listener.local_addr().unwrap());
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        let reject = service_fn(move |_| {
            counter.fetch_add(1, SeqCst);
            let response = http::Response::builder().status(StatusCode::TOO_MANY_REQUESTS);
            std::future::ready(response.header("retry-after", "600").body(String::new()))
        });
        tasks.tracker.spawn_until("ca", tasks.stop.clone(), async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let connection = http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(socket), reject.clone());
                // A gateway that stops may close its connection at any time.
                let _ = connection.await;
            }
        });
        let coordinator = FakeEtcd::start().await;
        let files = tempfile::tempdir().unwrap();
        Self { coordinator, directory, requests, files, clock: Clock::manual(START_MS), tasks }
    }

    fn etcd(&self) -> Etcd {
        Etcd::new([url::Url::parse(&self.coordinator.url).unwrap()]).unwrap()
    }

    fn write_secrets(&self, node: &str, secrets: &str) -> String {
        let file = self.files.path().join(format!("{node}.key"));
        std::fs::write(&file, secrets).unwrap();
        file.display().to_string()
    }

    async fn gateway(&self, node: &str, secret: Option<&str>) -> Acme {
        let settings = AcmeSettings {
            directory: self.directory.clone(),
            sealing_key_file: secret
                .map(|secret| self.write_secrets(node, secret))
                .unwrap_or_default(),
            ..AcmeSettings::default()
        };
        let environment = Environment {
            node: node.to_owned(),
            data_dir: self.files.path().join(node),
            etcd: Some(self.etcd()),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            file_watcher: FileWatcher::default(),
            metrics: Registry::default(),
        };
        Acme::start(&settings, environment).await.unwrap()
    }

    /// Starts the gateway `a` with a stored certificate, and waits for its copy on disk.
    async fn serving_gateway(&self, secret: Option<&str>) -> Acme {
        let acme = self.gateway("a", secret).await;
        store(&acme, pem(HOST)).await;
        add_host(&acme).await;
        eventually("the copy exists", async || acme.issuer.copies.read(HOST).is_some()).await;
        acme
    }
}

fn pem(host: &str) -> String {
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(vec![host.to_owned()]).unwrap();
    parameters.not_before = rcgen::date_time_ymd(2030, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(2031, 1, 1);
    format!("{}{}", key.serialize_pem(), parameters.self_signed(&key).unwrap().pem())
}

async fn store(acme: &Acme, pem: String) {
    let issuer = &acme.issuer;
    let state = HostState::issued(
        StoredCertificate { pem, received_ms: START_MS, not_after_ms: END_MS },
        0,
    );
    let mut record =
        Record::seal(&issuer.host_key(HOST), &state, &issuer.secrets.load_full()).unwrap();
    record.keep_until_ms = Some(state.keep_until_ms(START_MS));
    assert!(issuer.store.write(&record, None).await.unwrap());
    eventually("the record is cached", async || issuer.store.cached(&record.key).is_some()).await;
}

async fn add_host(acme: &Acme) {
    eventually("the store is loaded", async || acme.issuer.store.is_available()).await;
    acme.set_hosts(&BTreeSet::from([HOST.to_owned()]));
}

fn is_served(acme: &Acme) -> bool {
    acme.certificates().borrow().contains_key(HOST)
}

async fn expect_error(acme: &Acme, text: &str) {
    let error = || acme.status(HOST).unwrap().last_error.unwrap_or_default();
    eventually(text, async || error().contains(text)).await;
}

#[test]
fn certificate_with_wrong_name_key_or_dates_is_rejected() {
    let reason =
        |pem: &str, now_ms| Certificate::check(HOST, pem.as_bytes(), now_ms).err().unwrap();
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    assert!(reason(&pem("other.test"), START_MS).contains("does not name"));
    assert!(reason(&format!("{other_key}{}", pem(HOST)), START_MS).contains("private key"));
    assert!(reason(&pem(HOST), END_MS).contains("expired"));
    assert!(reason(&pem(HOST), 0).contains("not valid before"));
    assert!(reason("<html>", START_MS).contains("empty"));
}

#[test]
fn version_1_record_opens_only_under_its_key() {
    let stored = include_bytes!("../../tests/fixtures/acme-record-v1.json");
    let secrets = Secrets::parse(SECRET).unwrap();
    let key = Record::decode(stored).unwrap().key;
    let state: HostState = Record::open(&key, stored, &secrets).unwrap();
    assert_eq!(state.certificate.unwrap().not_after_ms, END_MS);
    assert_eq!(state.order.unwrap().url, "https://ca.test/order/1");
    assert!(Record::open::<HostState>("other", stored, &secrets).is_err());
}

#[tokio::test]
async fn gateways_share_backoff_with_retry_after() {
    let fixture = Fixture::new().await;
    let gateways =
        [fixture.gateway("a", Some(SECRET)).await, fixture.gateway("b", Some(SECRET)).await];
    for acme in &gateways {
        add_host(acme).await;
    }
    for acme in &gateways {
        expect_error(acme, "429").await;
        assert_eq!(acme.status(HOST).unwrap().next_attempt_ms, Some(START_MS + 600_000));
    }
    assert_eq!(fixture.requests.load(SeqCst), 1);
}

#[tokio::test]
async fn gateway_without_sealing_key_keeps_records_in_private_files() {
    let fixture = Fixture::new().await;
    let acme = fixture.serving_gateway(None).await;
    let key = acme.issuer.host_key(HOST);
    assert_eq!(fixture.coordinator.get(&key), None);
    for file in std::fs::read_dir(fixture.files.path().join("a/acme")).unwrap() {
        assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(fixture.gateway("a", None).await.issuer.store.cached(&key).is_some());
}

#[tokio::test]
async fn restart_without_coordinator_serves_copy() {
    let fixture = Fixture::new().await;
    fixture.serving_gateway(Some(SECRET)).await;
    fixture.coordinator.set_available(false);
    let restarted = fixture.gateway("a", Some(SECRET)).await;
    restarted.set_hosts(&BTreeSet::from([HOST.to_owned()]));
    assert!(is_served(&restarted));
}

#[tokio::test]
async fn bad_certificate_does_not_replace_good_one() {
    let fixture = Fixture::new().await;
    let acme = fixture.serving_gateway(Some(SECRET)).await;
    let good = Arc::clone(&acme.certificates().borrow()[HOST]);
    store(&acme, pem("other.test")).await;
    expect_error(&acme, "does not name").await;
    assert!(Arc::ptr_eq(&good, &acme.certificates().borrow()[HOST]));
}

#[tokio::test]
async fn wrong_sealing_key_changes_nothing_until_rotation() {
    let fixture = Fixture::new().await;
    let first = fixture.serving_gateway(Some(SECRET)).await;
    let key = first.issuer.host_key(HOST);
    let before = fixture.coordinator.get(&key);
    let other = fixture.gateway("b", Some(OTHER_SECRET)).await;
    add_host(&other).await;
    expect_error(&other, "cannot decrypt").await;
    assert_eq!(fixture.coordinator.get(&key), before);

    fixture.write_secrets("a", &format!("{OTHER_SECRET}\n{SECRET}\n"));
    first.issuer.file_watcher.reload();
    eventually("the record is re-encrypted", async || is_served(&other)).await;
    assert_eq!(fixture.requests.load(SeqCst), 0);
}

#[tokio::test]
async fn changed_directory_orders_again_and_serves_previous_certificate() {
    let mut fixture = Fixture::new().await;
    fixture.serving_gateway(Some(SECRET)).await;
    fixture.directory.push_str("/new");
    let changed = fixture.gateway("b", Some(SECRET)).await;
    add_host(&changed).await;
    expect_error(&changed, "429").await;
    assert!(is_served(&changed));
}

#[tokio::test]
async fn removed_host_keeps_record_until_it_expires() {
    let fixture = Fixture::new().await;
    let acme = fixture.serving_gateway(Some(SECRET)).await;
    acme.set_hosts(&BTreeSet::new());
    assert!(!is_served(&acme));
    assert_eq!(acme.issuer.copies.read(HOST), None);
    let key = acme.issuer.host_key(HOST);
    assert!(fixture.coordinator.get(&key).is_some());
    fixture.clock.advance(Duration::from_secs(400 * 86_400));
    eventually("the record is deleted", async || fixture.coordinator.get(&key).is_none()).await;
}

#[tokio::test]
async fn former_lock_holder_cannot_write() {
    let fixture = Fixture::new().await;
    let issuer = fixture.gateway("a", Some(SECRET)).await.issuer;
    let etcd = fixture.etcd();
    let former = Lock::acquire(&etcd, "lock", "a").await.unwrap().unwrap();
    assert!(Lock::acquire(&etcd, "lock", "b").await.unwrap().is_none());
    fixture.coordinator.expire_lease_of("lock");
    let current = Lock::acquire(&etcd, "lock", "b").await.unwrap().unwrap();
    let record = Record::seal("key", &HostState::default(), &Secrets::unprotected()).unwrap();
    assert!(!issuer.store.write(&record, Some(former.fence)).await.unwrap());
    assert!(issuer.store.write(&record, Some(current.fence)).await.unwrap());
}

#[tokio::test]
async fn any_gateway_responds_to_challenge() {
    let fixture = Fixture::new().await;
    let holder = fixture.gateway("a", None).await;
    let other = fixture.gateway("b", None).await;
    holder.issuer.challenges.publish(HOST, "token", "token.thumbprint").await.unwrap();
    let token = Acme::challenge_token("/.well-known/acme-challenge/token").unwrap();
    assert_eq!(other.challenge_response(token).await.unwrap(), "token.thumbprint");
    assert_eq!(other.challenge_response("unknown").await, None);
    assert_eq!(Acme::challenge_token("/.well-known/acme-challenge/../token"), None);
}

#[tokio::test]
async fn challenge_is_served_right_after_coordinator_outage() {
    let fixture = Fixture::new().await;
    let etcd = fixture.etcd();
    let other = challenges::Challenges::new(Some(etcd.clone()), fixture.tasks.clone());
    fixture.coordinator.put("quartet/acme/challenges/token", "token.thumbprint");
    fixture.coordinator.set_available(false);
    // These failures open the client's breaker.
    for _ in 0..10 {
        assert!(etcd.get(b"key").await.is_err());
    }
    fixture.coordinator.set_available(true);
    assert_eq!(other.response("token").await.unwrap(), "token.thumbprint");
}
