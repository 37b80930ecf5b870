//! Memory test: the estimate of the live index is not below its heap usage.

use messaging::live::{InboxRule, Index};
use peak_alloc::PeakAlloc;

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

const SUBSCRIPTIONS: u64 = 5_000;

/// Allowance for the allocations of the test harness, and for the table of the root.
const SLACK_BYTES: usize = 16 * 1024;

/// A single test, because the heap counter is shared by the whole process.
#[test]
fn estimate_covers_heap_and_removal_frees_it() {
    let long = "x".repeat(500);
    let shapes = ["N", "same", "a.N.*", "N.a.b.c.d.e.f.>", &format!("{long}N")];
    for shape in shapes {
        for group in [None, Some(long.as_str()), Some("g")] {
            let pattern = |key: u64| shape.replace('N', &key.to_string());
            let before = HEAP.current_usage();
            let used = || HEAP.current_usage().saturating_sub(before);
            let mut index = Index::new(0);
            for key in 0..SUBSCRIPTIONS {
                index.subscribe(&pattern(key), group, key, key);
            }
            assert!(used() <= index.bytes(), "{shape}: {} > {}", used(), index.bytes());

            let subject = pattern(7);
            let mut matches = 0;
            index.matches(subject.as_bytes(), InboxRule::Private, |_| matches += 1);
            assert_eq!(matches, if shape == "same" { SUBSCRIPTIONS } else { 1 });

            for key in 1..SUBSCRIPTIONS {
                index.unsubscribe(&pattern(key), group, key);
            }
            assert!(used() <= SLACK_BYTES, "{shape}: {} bytes for one subscription", used());
        }
    }
}
