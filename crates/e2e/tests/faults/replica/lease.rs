//! Replicas whose primary has a lease in a coordinator: when it fails, nobody has to ask for another.
//!
//! The coordinator is one more member of the cluster. It is killed, paused, cut off and full like the
//! others, and its clock jumps: when there is no lease to go by, the replicas go on without.

use sim::seeds;

use super::{Run, bad_histories, settings_with};
use crate::cluster::Cluster;
use crate::member::Place;
use crate::nemesis::Fault;
use crate::network::{Kind, MEMBERS, around, between};

const COORDINATOR: usize = MEMBERS;

pub(super) async fn cluster(kind: Kind) -> Cluster {
    let mut services = vec!["replica"; MEMBERS];
    services.push("coordinator");
    Cluster::with_settings(kind, &services, settings).await
}

fn settings(places: &[Place], number: usize) -> String {
    if number == COORDINATOR {
        return String::new();
    }
    let Place { address, port, .. } = places[COORDINATOR];
    let failover = format!("failover = \"lease\"\ncoordinator = [\"http://{address}:{port}\"]");
    settings_with(&failover, &places[..MEMBERS], number)
}

impl Run {
    /// Something that befalls the replicas, the coordinator, or what is between them.
    async fn draw_with_coordinator(&mut self) -> Fault {
        let primary = self.primary(0).await;
        let one = if self.rng.chance(1, 2) { primary } else { self.rng.index(MEMBERS) };
        let coordinator = between(one, COORDINATOR);
        match self.rng.index(12) {
            0 => Fault::Kill(vec![COORDINATOR]),
            1 => Fault::Kill(vec![COORDINATOR, one]),
            2 => Fault::Pause(COORDINATOR),
            3 => Fault::Cut(coordinator.to_vec()),
            // From everybody.
            4 => Fault::Cut([around(one), coordinator.to_vec()].concat()),
            5 if self.cluster.has_disks() => Fault::FillDisk(COORDINATOR),
            6 if self.cluster.has_clocks() => {
                let seconds = *self.rng.pick(&[-86_400, -3, 3, 86_400]).expect("there are some");
                Fault::MoveClock(COORDINATOR, seconds)
            }
            _ => self.draw().await,
        }
    }

    /// Writes go on although it lasts, and nobody has done anything about it.
    async fn outlive(&mut self, fault: Fault) {
        println!("{}: {fault:?} while clients go on", self.name);
        fault.strike(&mut self.cluster).await;
        self.load.progress(30).await;
        fault.pass(&mut self.cluster).await;
        self.cluster.ready().await;
        self.load.progress(20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_promised_holds_when_a_lease_ends() {
    for seed in seeds(1) {
        let mut run = Run::with("lease", seed, cluster(Kind::Cuttable).await, 1).await;
        let from_all = |one| [around(one), between(one, COORDINATOR).to_vec()].concat();
        let faults: [&dyn Fn(usize) -> Fault; 5] = [
            &|one| Fault::Kill(vec![one]),
            &Fault::Pause,
            &|one| Fault::Cut(from_all(one)),
            // It goes on renewing its lease.
            &|one| Fault::Cut(around(one)),
            &|_| Fault::Kill(vec![COORDINATOR]),
        ];
        for fault in faults {
            let primary = run.primary(0).await;
            run.outlive(fault(primary)).await;
        }
        bad_histories::all_are_found(&run.finish().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute or two a seed: scripts/chaos lease"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        let kind = if seed.is_multiple_of(2) { Kind::Cuttable } else { Kind::Slowable };
        let mut cluster = cluster(kind).await;
        cluster.give_disks();
        cluster.give_clocks();
        let mut run = Run::with("lease-chaos", seed, cluster, 1).await;
        for _ in 0..16 {
            let fault = run.draw_with_coordinator().await;
            run.strike(fault, 0).await;
        }
        run.finish().await;
    }
}
