//! Redis connections that stay open through a failover, and read the keys of the REST clients.
//!
//! A reader waits until its node reports itself as the primary. From then on, every value that it
//! gets is part of the history, which must be linearizable. Unlike a client library, it keeps its
//! connection after errors and delays, until the node closes it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::BytesMut;
use redis::{Protocol, Reply};
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Soak;
use super::clients::{Clients, key_at};
use super::deployment::Service;
use super::http::{require, until};
use crate::record::Completion;

const THINK_DELAY: Duration = Duration::from_millis(200);
/// Longer than a pause of the node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The reads without a delay that follow a slow or failed one. A node that has just lost its role
/// is stale only until it has caught up.
const BURST_READS: u32 = 30;
/// The process numbers of the readers in the history.
const PROCESSES: std::ops::Range<u64> = 1000..1_000_000;

/// A way to read one key. The last reply of its pipeline has the value.
#[derive(Clone, Copy, Debug)]
enum ReadKind {
    Get,
    Pipeline,
    Transaction,
    Watched,
    Script,
}

impl ReadKind {
    const ALL: [Self; 5] =
        [Self::Get, Self::Pipeline, Self::Transaction, Self::Watched, Self::Script];

    fn commands(self, key: &str) -> Vec<Vec<&str>> {
        let get = vec!["GET", key];
        match self {
            Self::Get => vec![get],
            Self::Pipeline => vec![vec!["EXISTS", key], vec!["MGET", key]],
            Self::Transaction => vec![vec!["MULTI"], get, vec!["EXEC"]],
            Self::Watched => vec![vec!["WATCH", key], vec!["UNWATCH"], get],
            Self::Script => vec![vec!["EVAL", "return redis.call('GET', KEYS[1])", "1", key]],
        }
    }
}

/// Converts the last reply of a read.
fn outcome(reply: &Reply) -> Outcome<Ret> {
    match reply {
        Reply::Bulk(value) => {
            Outcome::Done(Ret::Value(Some(String::from_utf8_lossy(value).into_owned())))
        }
        Reply::Null => Outcome::Done(Ret::Value(None)),
        Reply::Array(replies) if replies.len() == 1 => outcome(&replies[0]),
        Reply::Error(_) => Outcome::Failed,
        _ => panic!("{reply:?} is not the reply to a read"),
    }
}

/// Starts the readers of the node at `address`.
pub(super) fn start(tasks: &mut JoinSet<()>, clients: &Arc<Clients>, address: &str, token: &str) {
    static NEXT_PROCESS: AtomicU64 = AtomicU64::new(PROCESSES.start);
    for uses_sentinel in [false, true] {
        let reader = Reader {
            clients: Arc::clone(clients),
            process: NEXT_PROCESS.fetch_add(1, Relaxed),
            address: address.to_owned(),
            token: token.to_owned(),
            uses_sentinel,
        };
        tasks.spawn(reader.run());
    }
}

impl Soak {
    /// Waits for a new successful read, without which the check of the history would prove nothing.
    pub(super) async fn await_redis_reads(&self, service: Service) {
        let listeners = self.libraries.addresses(service, &self.cluster.network.locations());
        if service != Service::Replica || listeners.is_empty() {
            return;
        }
        let count = || {
            let record = self.clients.recorder.record();
            let operations = record.kv.operations().iter();
            let reads = operations.filter(|operation| PROCESSES.contains(&operation.process));
            reads.filter(|read| read.result().is_some()).count()
        };
        let before = count();
        until("Redis reads succeed", async || require(count() > before, before)).await;
        println!("  the history has {} Redis reads", count());
    }
}

struct Reader {
    clients: Arc<Clients>,
    process: u64,
    address: String,
    token: String,
    /// It also asks its node for the primary, after which a change of role does not disconnect it.
    uses_sentinel: bool,
}

impl Reader {
    async fn run(self) {
        loop {
            // An error is the end of the connection, which every fault may cause.
            let _ = self.use_connection().await;
            sleep(THINK_DELAY).await;
        }
    }

    async fn use_connection(&self) -> io::Result<()> {
        let mut connection = Connection::open(&self.address).await?;
        connection.call(&[vec!["AUTH", &self.token]]).await?;
        if self.uses_sentinel {
            connection.call(&[vec!["SENTINEL", "masters"]]).await?;
        }
        while !connection.is_to_primary().await? {
            sleep(THINK_DELAY).await;
        }
        let mut burst_reads = 0;
        for kind in ReadKind::ALL.into_iter().cycle() {
            let started = Instant::now();
            let has_value = self.read(&mut connection, kind).await?;
            if burst_reads > 0 {
                burst_reads -= 1;
            } else if !has_value || started.elapsed() > 2 * THINK_DELAY {
                burst_reads = BURST_READS;
            }
            if burst_reads <= 1 {
                sleep(THINK_DELAY).await;
            }
        }
        Ok(())
    }

    /// Records one read, and returns whether it has a result.
    async fn read(&self, connection: &mut Connection, kind: ReadKind) -> io::Result<bool> {
        let clients = &self.clients;
        let _open = clients.gates[Service::Replica as usize].read().await;
        // The key of this moment may have no acknowledged write yet.
        let seconds = clients.timeline.now() - 2.0 * THINK_DELAY.as_secs_f64();
        let key = key_at(Service::Replica, seconds);
        let call = clients.recorder.call(self.process, Op::Get { key: key.clone() });
        let reply = connection.call(&kind.commands(&key)).await;
        let outcome = reply.as_ref().map_or(Outcome::Failed, outcome);
        let has_value = outcome != Outcome::Failed;
        clients.recorder.end(call, Completion::without(outcome));
        reply.map(|_| has_value)
    }
}

struct Connection {
    stream: TcpStream,
    input: BytesMut,
}

impl Connection {
    async fn open(address: &str) -> io::Result<Self> {
        let stream = timeout(REPLY_TIMEOUT, TcpStream::connect(address)).await??;
        Ok(Self { stream, input: BytesMut::new() })
    }

    async fn is_to_primary(&mut self) -> io::Result<bool> {
        let role = self.call(&[vec!["ROLE"]]).await?;
        Ok(role.items().and_then(<[Reply]>::first) == Some(&Reply::Bulk("master".into())))
    }

    /// Sends a pipeline, and returns its last reply.
    async fn call(&mut self, commands: &[Vec<&str>]) -> io::Result<Reply> {
        let mut request = Vec::new();
        for command in commands {
            let words = command.iter().map(|word| Reply::Bulk((*word).to_owned().into()));
            Reply::Array(words.collect()).encode(Protocol::Resp2, &mut request);
        }
        self.stream.write_all(&request).await?;
        let mut last = Reply::Null;
        for _ in commands {
            last = timeout(REPLY_TIMEOUT, self.receive()).await??;
        }
        Ok(last)
    }

    async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = Reply::decode(&mut self.input).expect("the reply is valid RESP2") {
                return Ok(reply);
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sim::history::History;

    use super::super::clients::check_linearizable;
    use super::*;

    /// Checks two acknowledged writes, followed by a read with the reply `resp`.
    fn check_read_after_overwrite(resp: &str) -> Result<(), String> {
        let key = key_at(Service::Replica, 0.0);
        let mut history = History::default();
        for (time, value) in [(10, "old"), (20, "new")] {
            let put = history.call(0, time, Op::Put { key: key.clone(), value: value.to_owned() });
            history.end(put, time + 1, Outcome::Done(Ret::Written));
        }
        let reply = Reply::decode(&mut BytesMut::from(resp)).unwrap().unwrap();
        let read = history.call(PROCESSES.start, 30, Op::Get { key });
        history.end(read, 31, outcome(&reply));
        check_linearizable(Service::Replica, &history)
    }

    #[test]
    fn stale_redis_read_is_rejected() {
        for stale in ["$3\r\nold\r\n", "$-1\r\n", "*1\r\n$3\r\nold\r\n", "*1\r\n$-1\r\n"] {
            assert!(check_read_after_overwrite(stale).is_err(), "{stale:?}");
        }
    }

    #[test]
    fn fresh_or_failed_redis_read_is_accepted() {
        for valid in ["$3\r\nnew\r\n", "*1\r\n$3\r\nnew\r\n", "-MASTERDOWN no primary\r\n"] {
            assert_eq!(check_read_after_overwrite(valid), Ok(()), "{valid:?}");
        }
    }
}
