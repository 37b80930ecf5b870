//! The memory of the process: where it comes from, and that it goes back.

use std::hint::black_box;
use std::time::Duration;

/// glibc's allocator keeps what it once had; this one gives it back and is faster under threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// About how long the allocator keeps what is free, in case it is wanted again.
const KEPT: Duration = Duration::from_secs(1);

/// More than any of its pages: a block of its own, which is returned as soon as it is free.
const NUDGE_BYTES: usize = 2 << 20;

/// Returns to the system what was freed a while ago, for as long as it is polled.
///
/// The allocator looks for that only when somebody returns a page to it. A process that was busy
/// and is idle now would keep all that its busiest moment took: after a million messages were sent
/// to a broker that was more than half of its memory.
pub(crate) async fn give_back() {
    let mut ticks = tokio::time::interval(KEPT);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        nudge();
    }
}

/// Takes a page and returns it. Nothing is written to it, so it never costs memory.
fn nudge() {
    drop(black_box(Vec::<u8>::with_capacity(NUDGE_BYTES)));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes of memory in use, by the kernel's count.
    fn resident() -> usize {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        4096 * pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap()
    }

    #[tokio::test]
    async fn what_was_freed_goes_back_while_nothing_is_done() {
        const MANY: usize = 100_000;
        let blocks: Vec<_> = (0..MANY).map(|number| vec![number as u8; 1024]).collect();
        let busy = resident();
        assert!(busy > MANY * 1024);
        drop(blocks);
        let gone = async {
            while busy - MANY * 1024 / 2 < resident() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = give_back() => unreachable!("it goes on for as long as it is polled"),
            gone = tokio::time::timeout(Duration::from_secs(60), gone) => {
                assert!(gone.is_ok(), "{} of {busy}", resident());
            }
        }
    }
}
