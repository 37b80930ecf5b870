//! Rolling restart of gateways under load (row E5 of the proxy checklist).

use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use chassis::testing::Running;
use futures_util::future::join_all;
use gateway::Config;
use testkit::eventually;

use crate::support::{Backend, gateway_with, http};

/// Time for load balancers to notice that a gateway is draining.
const DRAIN_DELAY_MS: u64 = 1000;

async fn start(backend: &Backend) -> Running<Config> {
    gateway_with(&[backend], |config| config.base.drain.delay_ms = DRAIN_DELAY_MS).await
}

/// Sends requests to a ready gateway until `done`, as a load balancer would. Returns their number.
async fn send_until_done(urls: &RwLock<Vec<String>>, done: &AtomicBool) -> usize {
    let client = http();
    let mut served = 0;
    while !done.load(SeqCst) {
        let ready = eventually("a gateway is ready", async || {
            let urls = urls.read().unwrap().clone();
            for url in urls {
                let probe = client.get(format!("{url}/readyz")).send().await;
                if probe.is_ok_and(|response| response.status() == 200) {
                    return Some(url);
                }
            }
            None
        });
        let url = format!("{}/broker/x", ready.await);
        let request = if served % 2 == 0 { client.get(url) } else { client.post(url).body("b") };
        let response = request.send().await.unwrap();
        assert_eq!(
            (response.status().as_u16(), response.text().await.unwrap().as_str()),
            (200, "ok")
        );
        served += 1;
    }
    served
}

#[tokio::test]
async fn e5_rolling_restart_fails_no_request() {
    let backend = Backend::always("ok").await;
    let mut current = start(&backend).await;
    let urls = RwLock::new(vec![current.url.clone()]);
    let done = AtomicBool::new(false);
    let replace = async {
        for _ in 0..3 {
            let next = start(&backend).await;
            urls.write().unwrap().push(next.url.clone());
            std::mem::replace(&mut current, next).stop().await;
            urls.write().unwrap().remove(0);
        }
        done.store(true, SeqCst);
    };
    let clients = join_all((0..8).map(|_| send_until_done(&urls, &done)));
    let (served, ()) = tokio::join!(clients, replace);
    assert_eq!(
        served.iter().sum::<usize>(),
        backend.received().len(),
        "each request is served once"
    );
}
