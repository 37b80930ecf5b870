//! Stochastic fair queuing of password hashes, which may use half of the process's cores.
//!
//! A request waits first behind those with its address and user, then behind those with its address, and
//! then for a core. A flood of wrong passwords therefore has one entry in each queue that others share.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use api::problem::Code;
use chassis::problem::Problem;
use resilience::balance::hash_of;
use tokio::sync::{Semaphore, SemaphorePermit};

const BUCKETS: usize = 1024;
const MAX_WAITING_PER_BUCKET: usize = 256;
const MAX_WAIT: Duration = Duration::from_secs(10);

static WAITING: [Semaphore; BUCKETS] =
    [const { Semaphore::const_new(MAX_WAITING_PER_BUCKET) }; BUCKETS];
static BY_USER: [Semaphore; BUCKETS] = [const { Semaphore::const_new(1) }; BUCKETS];
static BY_ADDRESS: [Semaphore; BUCKETS] = [const { Semaphore::const_new(1) }; BUCKETS];
static CORES: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new(cores.div_ceil(2))
});

/// The permission to compute one hash.
pub(super) type HashPermit = Vec<SemaphorePermit<'static>>;

/// Waits for a permit. Returns `None` once `is_cached` shows that no hash is needed.
pub(super) async fn acquire(
    client: Option<IpAddr>,
    user: Option<&str>,
    is_cached: impl Fn() -> bool,
) -> Result<Option<HashPermit>, Problem> {
    if is_cached() {
        return Ok(None);
    }
    let network = client.map(|client| match client.to_canonical() {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        // One host has a whole /64.
        IpAddr::V6(address) => address.to_bits() >> 64,
    });
    let user_bucket = hash_of(&(network, user)) as usize % BUCKETS;
    let address_bucket = hash_of(&network) as usize % BUCKETS;
    let deadline = tokio::time::Instant::now() + MAX_WAIT;
    let mut permits = vec![WAITING[user_bucket].try_acquire().map_err(|_| busy())?];
    for queue in [&BY_USER[user_bucket], &BY_ADDRESS[address_bucket], &*CORES] {
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, queue.acquire()).await else {
            return Err(busy());
        };
        if is_cached() {
            return Ok(None);
        }
        permits.push(permit);
    }
    Ok(Some(permits))
}

fn busy() -> Problem {
    Problem::new(Code::RateLimited, "too many password checks are waiting; retry shortly")
        .retry_after(Duration::from_secs(1))
}
