//! The global allocator, and the task that makes it return free memory to the operating system.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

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
    runtime::after_blocking(collect_if_due);
    let mut ticks = tokio::time::interval(PURGE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        collect();
    }
}

/// Releases the free pages of this thread, and purges the memory that has been free for the purge delay.
fn collect() {
    let force = false;
    mimalloc::collect(force);
}

/// Only its own thread can release a page. A few calls per second keep all threads of the blocking pool
/// alive, and each would hold the read buffers that other threads have freed.
fn collect_if_due() {
    thread_local!(static LAST_COLLECTION: Cell<Option<Instant>> = const { Cell::new(None) });

    let now = Instant::now();
    if LAST_COLLECTION.get().is_none_or(|last| now >= last + PURGE_INTERVAL) {
        LAST_COLLECTION.set(Some(now));
        collect();
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::sync::{Arc, Barrier};

    use super::*;

    /// The resident set size in bytes.
    fn resident() -> usize {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        4096 * pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap()
    }

    /// Waits until the process has returned half of `freed_bytes`.
    async fn await_release(peak: usize, freed_bytes: usize) {
        assert!(peak > freed_bytes);
        let purged = async {
            while resident() > peak - freed_bytes / 2 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let purged = tokio::time::timeout(Duration::from_secs(60), purged).await;
        assert!(purged.is_ok(), "{} of {peak}", resident());
    }

    /// Runs `work` on 32 threads of the blocking pool at once.
    async fn on_each_thread(work: fn() -> Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        const THREADS: usize = 32;
        let barrier = Arc::new(Barrier::new(THREADS));
        let mut calls = Vec::new();
        for _ in 0..THREADS {
            let barrier = Arc::clone(&barrier);
            calls.push(runtime::spawn_blocking("allocate", move || {
                barrier.wait();
                work()
            }));
        }
        let mut buffers = Vec::new();
        for call in calls {
            buffers.append(&mut call.await.unwrap());
        }
        buffers
    }

    /// Returns buffers of many sizes. Their pages have a free block too, so the thread keeps them.
    fn buffers_in_own_pages() -> Vec<Vec<u8>> {
        let mut buffers = Vec::new();
        for kibibytes in [16, 20, 24, 28, 32, 40, 48, 56, 64] {
            buffers.extend(black_box(vec![vec![1; kibibytes << 10]; 6]).into_iter().skip(1));
        }
        buffers
    }

    /// The two cases share a test, because each would disturb the other's measurement.
    #[test]
    fn idle_process_and_its_blocking_threads_return_freed_memory() {
        const BLOCKS: usize = 100_000;
        let cases = async {
            let blocks: Vec<_> = (0..BLOCKS).map(|number| vec![number as u8; 1024]).collect();
            let peak = resident();
            drop(blocks);
            await_release(peak, BLOCKS * 1024).await;

            let buffers = on_each_thread(buffers_in_own_pages).await;
            let bytes = buffers.iter().map(Vec::len).sum();
            tokio::time::sleep(3 * PURGE_INTERVAL).await;
            let peak = resident();
            drop(buffers);
            on_each_thread(Vec::new).await;
            await_release(peak, bytes).await;
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        // A thread that exits releases its pages too.
        builder.enable_time().thread_keep_alive(Duration::from_secs(3_600));
        builder.build().unwrap().block_on(async {
            tokio::select! {
                biased;
                () = purge_periodically() => unreachable!("the purge task never completes"),
                () = cases => (),
            }
        });
    }
}
