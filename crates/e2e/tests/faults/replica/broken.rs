//! Mutation test: the checker must detect replicas with an injected bug. `scripts/mutants` builds
//! them and runs this test.

use super::{Run, check_histories, settings};
use crate::cluster::Cluster;
use crate::network::{Kind, MEMBERS, around};

/// Partitions the primary and promotes another member while clients reach both. Returns the anomaly
/// that the checker finds.
async fn find_anomaly(bug: &str) -> Option<String> {
    let mut cluster = Cluster::with_settings(Kind::Cuttable, &["replica"; MEMBERS], settings).await;
    for member in &mut cluster.members {
        member.set_program("quartet-replica-broken");
        member.set_environment(vec![("BUG", bug.to_owned())]);
    }
    let mut run = Run::with(bug, 1, cluster, 1).await;
    let old = run.primary(0).await;
    around(old).into_iter().for_each(|link| run.cluster.network.cut(link));
    // At least one of the two has a log that is as long as the other's.
    let _ = run.promote((old + 1) % MEMBERS).await || run.promote((old + 2) % MEMBERS).await;
    run.load.progress(100).await;
    let collected = run.end().await;
    check_histories(&collected.record, &collected.client_history).err()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs replicas with bugs: scripts/mutants"]
async fn no_bug_is_believed() {
    for bug in ["AnswersAlone", "LeadsAlone"] {
        let anomaly = find_anomaly(bug).await.unwrap_or_else(|| panic!("{bug} was not detected"));
        println!("{bug} | {}", anomaly.lines().next().unwrap_or_default());
    }
}
