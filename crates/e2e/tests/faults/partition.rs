//! One partition, and what either store makes of it: CAP, as an experiment.
//!
//! Who is cut off may refuse, or answer with what it has. The request chooses; what is not said is chosen by
//! what the store is for: a coordinator refuses, a replica answers.

use reqwest::Method;
use serde_json::Value;
use testkit::eventually;

use crate::cluster::{Cluster, Door};
use crate::network::{Kind, MEMBERS, around};
use crate::replica;

#[tokio::test(flavor = "multi_thread")]
async fn whoever_is_cut_off_refuses_or_answers_what_it_has_as_it_is_asked() {
    let mut coordinators = Cluster::prepared(Kind::Cuttable).await;
    let services = ["replica"; MEMBERS];
    let mut replicas = Cluster::with_settings(Kind::Cuttable, &services, replica::settings).await;
    coordinators.start().await;
    replicas.start().await;

    // No leader and no primary: the others go on.
    let follower = (coordinators.leader().await + 1) % MEMBERS;
    let coordinator = cut_off(&coordinators, follower, "?consistency=serializable").await;
    let replica = cut_off(&replicas, MEMBERS - 1, "?consistency=eventual").await;

    assert_eq!(read(&coordinator, "").await, None, "it cannot know");
    assert_eq!(read(&coordinator, "?consistency=serializable").await.as_deref(), Some("before"));
    assert_eq!(read(&replica, "").await.as_deref(), Some("before"));
    assert_eq!(read(&replica, "?consistency=strong").await, None, "it cannot know");
    assert_eq!(read(&replica, "?consistency=bounded&max_lag_ms=1").await, None, "it is too old");

    coordinators.network.heal();
    replicas.network.heal();
    for door in [&coordinator, &replica] {
        eventually("it has what it missed", || async {
            read(door, "").await.as_deref() == Some("after")
        })
        .await;
    }
    eventually("all replicas are equal, record by record", || async {
        let verified = replica.request(Method::GET, "/v1/replication/verify").send().await;
        let Ok(verified) = verified else { return false };
        verified.json::<Value>().await.is_ok_and(|verified| verified["equal"] == true)
    })
    .await;
}

/// Cuts a member off that has the key `color` as it was before. The others change it then.
async fn cut_off(cluster: &Cluster, away: usize, what_it_has: &str) -> Door {
    let doors = cluster.doors();
    let (away, other) = (&doors[away], &doors[(away + 1) % MEMBERS]);
    write(other, "before").await;
    eventually("it has the first value", || async { read(away, what_it_has).await.is_some() })
        .await;
    around(away.number).into_iter().for_each(|link| cluster.network.cut(link));
    write(other, "after").await;
    away.clone()
}

async fn write(door: &Door, value: &'static str) {
    eventually("a majority takes it", || async {
        let put = door.request(Method::PUT, "/v1/kv/color").body(value);
        put.send().await.is_ok_and(|answer| answer.status().is_success())
    })
    .await;
}

/// `None`: it says that it cannot tell.
async fn read(door: &Door, query: &str) -> Option<String> {
    let get = door.request(Method::GET, &format!("/v1/kv/color{query}"));
    let answer = get.send().await.ok()?;
    if !answer.status().is_success() {
        return None;
    }
    answer.text().await.ok()
}
