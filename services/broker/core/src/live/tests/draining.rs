//! A member leaves its queue group while a publisher is between the lookup and the delivery.

use std::sync::Barrier;
use std::thread;

use super::*;

/// A sink that meets the test at its barrier when a delivery starts, and again before it ends.
struct PausingSink(Barrier);

impl Sink for PausingSink {
    fn deliver(&self, _: &Message<'_>) -> Delivery {
        self.0.wait();
        self.0.wait();
        Delivery::Queued
    }

    fn wake(&self) {}

    fn drained(&self) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }
}

/// Runs `leave` during a publish. Returns what `receiver` has received when `leave` returns.
fn leave_during_publish(
    client: &Client,
    receiver: &Recorder,
    leave: impl FnOnce() + Send,
) -> Vec<String> {
    let pause = Arc::new(PausingSink(Barrier::new(2)));
    let _subscription = client.subscribe(b"job", None, pause.clone()).unwrap();
    receiver.take();
    let generation = client.hub.generation();
    thread::scope(|scope| {
        scope.spawn(|| assert!(publish(&mut client.publisher(), "job")));
        pause.0.wait();
        let leaving = scope.spawn(|| {
            leave();
            receiver.take()
        });
        while client.hub.generation() == generation {
            thread::yield_now();
        }
        pause.0.wait();
        leaving.join().unwrap()
    })
}

#[test]
fn link_has_last_message_for_remote_member_before_its_withdrawal_is_confirmed() {
    let client = new_client();
    let mut remote = Remote::connect(&client, 2);
    remote.announce("job", Some("workers"), 1);
    let link = remote.link.clone();
    let leave = || remote.announce("job", Some("workers"), 0);
    assert_eq!(leave_during_publish(&client, &link, leave), ["job [workers]"]);
}

#[test]
fn local_member_has_last_message_when_its_withdrawal_returns() {
    let client = new_client();
    let Listener { sink, subscription } = listen(&client, "job", Some("workers"));
    assert_eq!(leave_during_publish(&client, &sink, || subscription.withdraw()), ["job"]);
}
