//! Changes of the members on a primary.

use replication::MemberId;
use replication::ack::Confirmed;
use tokio::sync::oneshot;

use super::{ACKED, Node, member, outcome};
use crate::config::Member;
use crate::driver::{ChangeState, Input, MemberChange, MemberInput, RoleChange, Wakeup};
use crate::membership::MemberError;

fn add(name: &str) -> MemberChange {
    MemberChange::Add(member(name))
}

impl Node {
    async fn request(&mut self, change: MemberChange) -> Result<ChangeState, MemberError> {
        let (reply, mut state) = oneshot::channel();
        self.input(Input::Members(MemberInput::Change { change, reply })).await;
        state.try_recv().unwrap()
    }

    /// Reports that `member` has the whole log.
    fn acknowledge(&mut self, member: MemberId) {
        let last = self.driver.logged.index();
        let primary = self.driver.core.primary().unwrap();
        let session = primary.connected(member);
        assert!(primary.report(member, session, Confirmed { received: last, durable: last }, last));
    }
}

#[tokio::test]
async fn member_delays_writes_only_between_promotion_and_removal() {
    let mut node = Node::start().await;
    assert_eq!(node.request(add("b")).await.unwrap(), ChangeState::Logged);
    assert!(matches!(node.request(add("c")).await, Err(MemberError::Busy)));
    node.sync().await;
    assert_eq!(node.request(add("b")).await.unwrap(), ChangeState::Committed);

    let learner = node.driver.membership.roster().find("b").unwrap().id;
    node.acknowledge(learner);
    node.driver.maintain_members();
    node.driver.maintain_members();
    assert!(node.driver.membership.roster().is_learner("b"), "the survey has not reached it");
    node.input(Input::Members(MemberInput::Eligible(vec![learner]))).await;
    node.driver.maintain_members();
    node.iterate(Wakeup::Event).await;
    node.acknowledge(learner);
    node.sync().await;

    let mut write = node.put("key", 1).await;
    node.sync().await;
    assert_eq!(outcome(&mut write), None);
    node.request(MemberChange::Remove("b".to_owned())).await.unwrap();
    assert_eq!(outcome(&mut write), ACKED);
}

#[tokio::test]
async fn withdrawn_change_restores_previous_list() {
    let mut node = Node::start().await;
    let _syncing = node.put("key", 1).await;
    node.request(add("b")).await.unwrap();
    assert_eq!(node.driver.membership.roster().version(), 1);
    node.input(Input::Role(RoleChange::StepDown)).await;
    assert_eq!(node.driver.membership.roster().version(), 0);
}

#[tokio::test]
async fn unusable_address_is_rejected() {
    let mut node = Node::start().await;
    for (peer_url, cause) in [
        ("ftp://b:6301", "is invalid"),
        ("https://b:6301", "another scheme"),
        ("http://127.0.0.1:6301", "loopback"),
        ("http://replica-1:6301", "`replica-1` exists"),
    ] {
        let change = MemberChange::Add(Member { peer_url: peer_url.to_owned(), ..member("b") });
        let error = node.request(change).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{peer_url}: {error}");
    }
}
