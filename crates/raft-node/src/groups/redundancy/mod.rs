//! The redundancy of the groups: which are degraded, and which cannot do without this node.

mod blockers;
mod monitor;
mod survey;

use std::sync::{Arc, OnceLock, Weak};

use storage::internal::file_system;
use tokio::sync::Mutex;
use tokio::time::Duration;

use super::{Groups, Shared};
use crate::inbox::{Input, call};
use crate::transport::replicas::NodeReport;

pub use blockers::StopBlocker;
pub use monitor::{ReplicaMonitor, ReplicaState};

/// Time in which the disk must complete a sync for the node to count as healthy.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

type Impairment = dyn Fn() -> Option<String> + Send + Sync;

/// The sources of [`NodeReport::impairment`].
#[derive(Default)]
pub(super) struct SelfCheck {
    /// Weak, because the service's health checks hold the groups.
    service: OnceLock<Weak<Impairment>>,
    /// Held during a sync, so that a hung disk blocks only one thread.
    syncing: Arc<Mutex<()>>,
}

impl Groups {
    /// Tells peers not to count on this node while `impairment` returns a reason: see
    /// [`stop_blockers`](Self::stop_blockers). Runs until it is dropped. Call it once.
    pub async fn report_impairment(
        self,
        impairment: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) {
        let impairment: Arc<Impairment> = Arc::new(impairment);
        self.shared.self_check.service.get_or_init(|| Arc::downgrade(&impairment));
        std::future::pending::<()>().await;
    }
}

/// Describes this node to a peer. Returns `None` during shutdown.
pub(super) async fn report_to_peer(shared: &Shared) -> Option<NodeReport> {
    let service = shared.self_check.service.get().and_then(Weak::upgrade);
    let mut impairment = service.and_then(|impairment| impairment());
    if impairment.is_none() && !can_sync(shared).await {
        impairment = Some("its disk is slow or failing".to_owned());
    }
    Some(NodeReport { impairment, ..call(&shared.driver, Input::Report).await? })
}

/// Tests the disk now, because the readiness check takes seconds to declare a stall.
async fn can_sync(shared: &Shared) -> bool {
    let dir = shared.config.data_dir.join("wal");
    let sync = async {
        let guard = shared.self_check.syncing.clone().lock_owned().await;
        let sync = move || {
            let _guard = guard;
            file_system().sync_dir(&dir)
        };
        runtime::spawn_blocking("probe_disk", sync).await
    };
    matches!(tokio::time::timeout(SYNC_TIMEOUT, sync).await, Ok(Ok(Ok(()))))
}
