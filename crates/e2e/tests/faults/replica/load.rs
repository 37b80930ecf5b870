//! Who writes at every level and reads with every consistency meanwhile.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use sim::Rng;
use testkit::eventually;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::call::{Answer, send};
use super::record::{Asked, Fate, Seen, Step, Told, Written};
use super::registers::Register;
use crate::cluster::Door;
use crate::load::Intensity;
use crate::network::MEMBERS;
use crate::record::Recorder;

/// Between two operations of one client.
const PACE: Duration = Duration::from_millis(15);
pub(super) const LEVELS: [&str; 4] = ["async", "semi", "quorum", "all"];
/// What bounded reads ask for.
const LAG_MS: u64 = 500;

pub(super) struct Load {
    pub(super) shared: Arc<Shared>,
    clients: JoinSet<()>,
}

pub(super) struct Shared {
    doors: Vec<Door>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) intensity: Intensity,
    told: Mutex<Told>,
    over: AtomicBool,
    /// Writes that a quorum has acknowledged.
    done: AtomicU64,
}

impl Load {
    pub(super) fn start(
        doors: Vec<Door>,
        recorder: Arc<Recorder>,
        intensity: Intensity,
        rng: &mut Rng,
    ) -> Self {
        let (told, over, done) = (Mutex::default(), AtomicBool::new(false), AtomicU64::new(0));
        let shared = Arc::new(Shared { doors, recorder, intensity, told, over, done });
        let mut clients = JoinSet::new();
        for process in 0..3 {
            clients.spawn(Register::new(process, Arc::clone(&shared), rng.fork()).run());
        }
        for (session, level) in (0..).zip(LEVELS) {
            clients.spawn(Arc::clone(&shared).write(session, level, rng.fork()));
            clients.spawn(Arc::clone(&shared).read(100 + session, rng.fork()));
        }
        clients.spawn(Arc::clone(&shared).watch_primaries());
        Self { shared, clients }
    }

    /// One more client, which ends with the others.
    pub(super) fn also(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.clients.spawn(client);
    }

    /// Waits until so many more writes are acknowledged by a quorum.
    pub(super) async fn progress(&self, more: u64) {
        let count = || self.shared.done.load(Ordering::Relaxed);
        let goal = count() + more;
        eventually("more writes are acknowledged", || async { goal <= count() }).await;
    }

    pub(super) async fn stop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client does not panic");
        }
    }
}

impl Shared {
    pub(super) fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().expect("nobody panics with it")
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub(super) fn any_door(&self, rng: &mut Rng) -> &Door {
        rng.pick(&self.doors).expect("there are some")
    }

    /// Takes note of a write that was answered.
    pub(super) fn acknowledged(&self, answer: &Answer) {
        if let (Fate::Done, Some((epoch, _))) = (answer.fate(), answer.version) {
            self.leads(&answer.node, epoch);
            self.done.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn leads(&self, node: &str, epoch: u64) {
        // Without the mark of the group.
        let epoch = epoch & u64::from(u32::MAX);
        let reign = (group_of(node), epoch);
        self.told().primaries.entry(reign).or_default().insert(node.to_owned());
    }

    /// Writes one key of its own again and again, and reads it elsewhere in the same session.
    async fn write(self: Arc<Self>, session: u64, level: &'static str, mut rng: Rng) {
        let key = format!("w/{level}");
        let mut token = None;
        for number in 0_u64.. {
            if self.is_over() {
                return;
            }
            let value = format!("{level}-{number}");
            let number = {
                // What a read finds before the answer was written by somebody.
                let mut told = self.told();
                let (key, value) = (key.clone(), value.clone());
                let (fate, at, begun) = (Fate::Unknown, None, self.recorder.now());
                told.written.push(Written { key, value, level, fate, at, begun, ended: 0 });
                told.written.len() - 1
            };
            let path = format!("/v1/kv/{key}?ack={level}");
            let put = self.any_door(&mut rng).request(Method::PUT, &path).body(value.clone());
            let answer = send(in_session(put, token.as_ref())).await;
            let ended = self.recorder.now();
            let (fate, at) = match &answer {
                Ok(answer) => (answer.fate(), answer.version),
                Err(fate) => (*fate, None),
            };
            let written = Written { fate, at, ended, ..self.told().written[number].clone() };
            self.told().written[number] = written;
            if let (Ok(answer), Fate::Done, Some(at)) = (&answer, fate, at) {
                self.acknowledged(answer);
                self.step(session, Step::Wrote(key.clone(), (value, at)));
                token.clone_from(&answer.session);
                self.read_in_session(session, &key, &mut token, &mut rng).await;
            }
            sleep(self.intensity.pause(PACE)).await;
        }
    }

    /// Reads what the others write, in a session or as current as it happens to be.
    async fn read(self: Arc<Self>, session: u64, mut rng: Rng) {
        let mut token = None;
        while !self.is_over() {
            let key = format!("w/{}", rng.pick(&LEVELS).expect("there are some"));
            match rng.index(3) {
                0 => self.read_in_session(session, &key, &mut token, &mut rng).await,
                1 => self.read_alone(&key, "consistency=eventual", Asked::Nothing, &mut rng).await,
                _ => {
                    let query = format!("consistency=bounded&max_lag_ms={LAG_MS}");
                    self.read_alone(&key, &query, Asked::Bounded(LAG_MS * 1000), &mut rng).await;
                }
            }
            sleep(self.intensity.pause(PACE)).await;
        }
    }

    async fn read_alone(&self, key: &str, query: &str, asked: Asked, rng: &mut Rng) {
        let door = self.any_door(rng);
        let begun = self.recorder.now();
        let get = door.request(Method::GET, &format!("/v1/kv/{key}?{query}"));
        let Ok(answer) = send(get).await else { return };
        let Some(found) = answer.found() else { return };
        let (key, node) = (key.to_owned(), answer.node);
        self.told().seen.push(Seen { key, found, asked, begun, node });
    }

    async fn read_in_session(
        &self,
        session: u64,
        key: &str,
        token: &mut Option<String>,
        rng: &mut Rng,
    ) {
        let begun = self.recorder.now();
        let get = self.any_door(rng).request(Method::GET, &format!("/v1/kv/{key}"));
        let Ok(answer) = send(in_session(get, token.as_ref())).await else { return };
        if answer.status == 409 {
            *token = None;
            return self.step(session, Step::Lost);
        }
        let Some(found) = answer.found() else { return };
        token.clone_from(&answer.session);
        let (key, node, asked) = (key.to_owned(), answer.node, Asked::Session);
        self.step(session, Step::Read(Seen { key, found, asked, begun, node }));
    }

    fn step(&self, session: u64, step: Step) {
        self.told().sessions.entry(session).or_default().push(step);
    }

    /// Asks everybody who leads.
    async fn watch_primaries(self: Arc<Self>) {
        while !self.is_over() {
            for door in &self.doors {
                let Some(status) = status(door).await else { continue };
                if let (Some(epoch), Some("primary"), Some(node)) =
                    (status["epoch"].as_u64(), status["role"].as_str(), status["node"].as_str())
                {
                    self.leads(node, epoch);
                }
            }
            sleep(5 * PACE).await;
        }
    }
}

fn in_session(request: RequestBuilder, token: Option<&String>) -> RequestBuilder {
    match token {
        Some(token) => request.header("x-session", token),
        None => request,
    }
}

/// `replica-1` and the two after it are the first group.
fn group_of(node: &str) -> usize {
    let number = node.rsplit('-').next().and_then(|number| number.parse::<usize>().ok());
    (number.expect("nodes are numbered") - 1) / MEMBERS
}

/// `GET /v1/replication`, if it is answered.
pub(super) async fn status(door: &Door) -> Option<Value> {
    let answer = send(door.request(Method::GET, "/v1/replication")).await.ok()?;
    serde_json::from_str(&answer.text).ok()
}
