//! The options of a new keyspace. fjall stores them, so an existing keyspace keeps its own.

use std::sync::Arc;

use fjall::KeyspaceCreateOptions;
use fjall::compaction::Leveled;
use fjall::config::PartitioningPolicy;

/// The number of checkpoints that one compaction merges into level 1. A read searches each of them
/// until then.
const CHECKPOINTS_PER_COMPACTION: u8 = 8;

/// Returns the options for checkpoints of up to `checkpoint_bytes`.
///
/// Every write reads the previous record of its key. The filter and the index of a whole table are
/// about 1 MiB, so those of a large store would evict each other from the cache, and a read would
/// load both. Below level 0, where they are pinned, they are therefore partitioned into blocks of
/// 4 KiB.
pub(super) fn keyspace_options(checkpoint_bytes: u64) -> KeyspaceCreateOptions {
    let below_level_0 = || PartitioningPolicy::new([false, true]);
    KeyspaceCreateOptions::default()
        .max_memtable_size(checkpoint_bytes)
        .compaction_strategy(Arc::new(compaction_strategy(checkpoint_bytes)))
        .filter_block_partitioning_policy(below_level_0())
        .index_block_partitioning_policy(below_level_0())
}

/// Each compaction of level 0 rewrites all of level 1, so level 1 gets only twice the size of
/// level 0. fjall's defaults assume runs of 64 MiB, and would give it four times that size.
fn compaction_strategy(checkpoint_bytes: u64) -> Leveled {
    // The size of level 1 is the product of these two values.
    Leveled::default()
        .with_l0_threshold(CHECKPOINTS_PER_COMPACTION)
        .with_table_target_size(2 * checkpoint_bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fjall::{AbstractTree as _, Database};
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    const VALUE_BYTES: usize = 16 * 1024;
    const VALUES_PER_CHECKPOINT: usize = 16;

    /// Writes checkpoints whose key ranges overlap, and returns the bytes written per stored byte.
    fn write_amplification(options: KeyspaceCreateOptions, checkpoints: usize) -> f64 {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads_unchecked(0).open().unwrap();
        let keyspace = database.keyspace("state", || options).unwrap();
        let mut rng = StdRng::seed_from_u64(1);
        let mut value = vec![0_u8; VALUE_BYTES];
        let mut table_sizes = BTreeMap::new();
        let mut record_tables = || {
            let version = keyspace.tree.current_version();
            table_sizes
                .extend(version.iter_tables().map(|table| (table.id(), table.metadata.file_size)));
        };
        for checkpoint in 0..checkpoints {
            let mut run = keyspace.start_ingestion().unwrap();
            for number in 0..VALUES_PER_CHECKPOINT {
                rng.fill_bytes(&mut value);
                run.write(format!("{number:02}-{checkpoint}"), &value[..]).unwrap();
            }
            run.finish().unwrap();
            record_tables();
            // fjall's worker does one compaction for each run.
            let strategy = Arc::clone(&keyspace.config.compaction_strategy);
            keyspace.tree.compact(strategy, 0).unwrap();
            record_tables();
        }
        table_sizes.values().sum::<u64>() as f64 / keyspace.disk_space() as f64
    }

    #[test]
    fn compactions_of_forty_checkpoints_rewrite_a_value_less_than_twice() {
        let options = keyspace_options((VALUES_PER_CHECKPOINT * VALUE_BYTES) as u64);
        let written = write_amplification(options, 40);
        assert!(written < 3.0, "the engine wrote {written:.2} bytes per stored byte");
    }
}
