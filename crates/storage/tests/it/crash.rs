//! Power loss at any moment: unsynced data is lost, torn or reordered, and directory changes
//! vanish.
//!
//! Every run is determined by its seed. `QUARTET_SIM_SEED=17 cargo test -p storage crash` replays
//! one, and `QUARTET_SIM_SEEDS=5000` runs more.

use sim::Rng;

use crate::world::{World, tiny};

/// Runs a log through several power losses. Fails if it loses acknowledged data.
pub(crate) fn survive(mut world: World, seed: u64) -> Result<World, String> {
    let mut rng = Rng::new(seed ^ 0x5eed);
    world.open_intact()?;
    for round in 0..6 {
        let round = |error: String| format!("round {round}: {error}");
        if rng.chance(3, 4) {
            // Lose power within a write, sync, rename or rewrite.
            world.disk.lose_power_at(rng.range(1..250));
        }
        world.steps(rng.range(1..60)).map_err(round)?;
        if rng.chance(1, 4) {
            world.kill()
        } else {
            world.crash()
        }
        if rng.chance(1, 3) {
            // Lose power again during recovery.
            world.disk.lose_power_at(rng.range(1..12));
            if let Ok(recovery) = world.try_open() {
                world.check_recovered(&recovery).map_err(round)?;
                world.steps(rng.range(1..3)).map_err(round)?;
            }
            world.crash();
        }
        world.open_intact().map_err(round)?;
    }
    // The recovered log must work normally.
    world.steps(40)?;
    world.check()?;
    Ok(world)
}

#[test]
pub(crate) fn power_loss_keeps_acknowledged_writes() {
    let mut rewritten = 0;
    let mut flushes = 0;
    let mut runs = 0;
    for seed in sim::costly_seeds(150) {
        let world = World::new(seed, tiny());
        let mut world = survive(world, seed).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        rewritten += world.log().stats().rewritten_bytes;
        flushes += world.flushes;
        runs += 1;
    }
    assert!(rewritten > 0 || runs == 1, "no run rewrote a segment: the test is too short");
    assert!(flushes > 50 * runs || runs == 1, "most steps failed");
}

/// Unlike a power loss, `kill -9` preserves everything that was passed to the kernel.
#[test]
pub(crate) fn process_kill_keeps_all_writes() {
    for seed in sim::costly_seeds(50) {
        let mut world = World::new(seed, tiny());
        world.open_intact().unwrap();
        for _ in 0..5 {
            world.steps(30).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            world.kill();
            let recovery = world.open_intact().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            assert_eq!(recovery.torn, None, "seed {seed}");
        }
    }
}

/// Recovery reads a batch that was written but not synced before the process died. That batch is
/// then visible, so recovery must sync it.
#[test]
pub(crate) fn recovered_batch_survives_next_power_loss() {
    for seed in sim::seeds(60) {
        let mut world = World::new(seed, tiny());
        world.open_intact().unwrap();
        world.steps(3).unwrap();
        // This often hits just before the sync of a batch, a new segment or the directory.
        world.disk.lose_power_at(2 + seed % 20);
        while world.log().failure().is_none() {
            world.stage().unwrap();
            world.flush();
        }
        world.kill();
        world.open_intact().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        if seed % 2 == 0 {
            world.stage().unwrap();
            assert!(world.flush());
        }
        world.crash();
        world.open_intact().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}
