//! A server of one process that is ready when a path of it answers.

use anyhow::{Context, bail};
use bytes::Bytes;
use http::Request;
use tokio::time::{Instant, sleep, timeout};

use super::process::Spec;
use super::readiness::{self, Greeting};
use super::{Cluster, Member, POLL, Process, READY_TIMEOUT, System};
use crate::load::{Connection, Target};

pub(super) async fn start(
    system: System,
    version: String,
    spec: Spec,
    (port, path): (u16, &str),
) -> anyhow::Result<Cluster> {
    let mut process = Process::start(spec)?;
    let target = Target::parse(&format!("http://127.0.0.1:{port}"))?;
    wait(system, (&target, path), &mut process).await?;
    let members = vec![Member { target, process: Some(process) }];
    Ok(Cluster { system, version, members, greeting: Greeting::Etcd, helpers: Vec::new() })
}

/// Until `path` is answered.
pub(super) async fn wait(
    system: System,
    (target, path): (&Target, &str),
    process: &mut Process,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(problem) = ask(target, path).await {
        process.check()?;
        if Instant::now() >= deadline {
            let (name, seconds) = (system.name(), READY_TIMEOUT.as_secs());
            bail!("{name} is not ready after {seconds} s: {problem:#}");
        }
        sleep(POLL).await;
    }
    Ok(())
}

async fn ask(target: &Target, path: &str) -> anyhow::Result<()> {
    let request = Request::get(path)
        .body(Bytes::new())
        .with_context(|| format!("invalid request path {path}"))?;
    let asking = async { Connection::open(target).await?.send(request).await };
    let answer = timeout(readiness::TIMEOUT, asking).await.context("the request timed out")??;
    if !answer.status.is_success() {
        bail!("GET {path} returned {answer}");
    }
    Ok(())
}
