//! The global allocator, and the task that makes it return free memory to the operating system.

use std::time::Duration;

/// Unlike glibc's allocator, mimalloc returns freed memory, and it is faster with many threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Approximately mimalloc's purge delay, for which it keeps free memory for reuse.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Purges free memory periodically. It never completes.
///
/// mimalloc purges only while the process allocates, so an idle process would keep its peak memory. In
/// a broker that had received 1,000,000 messages, that was more than half of its memory.
pub(crate) async fn purge_periodically() {
    // The default keeps free memory for four times the purge delay.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    let mut ticks = tokio::time::interval(PURGE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // Memory that became free within the purge delay stays available for reuse.
        let force = false;
        mimalloc::collect(force);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resident set size in bytes.
    fn resident() -> usize {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        4096 * pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap()
    }

    #[tokio::test]
    async fn idle_process_returns_freed_memory() {
        const BLOCKS: usize = 100_000;
        let blocks: Vec<_> = (0..BLOCKS).map(|number| vec![number as u8; 1024]).collect();
        let peak = resident();
        assert!(peak > BLOCKS * 1024);
        drop(blocks);
        let purged = async {
            while resident() > peak - BLOCKS * 1024 / 2 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = purge_periodically() => unreachable!("the purge task never completes"),
            purged = tokio::time::timeout(Duration::from_secs(60), purged) => {
                assert!(purged.is_ok(), "{} of {peak}", resident());
            }
        }
    }
}
