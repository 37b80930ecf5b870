//! The simulation fixture: a log on a simulated disk, with its reference model.

use std::path::Path;
use std::sync::Arc;

use sim::Rng;
use sim::disk::SimDisk;
use storage::{Config, JobControl, Log, Recovery, SubmitError};

use crate::model::{Model, Workload};

pub(crate) const DIR: &str = "/data";

/// A configuration so small that a few hundred writes fill, seal, rewrite and drop segments.
pub(crate) fn tiny() -> Config {
    Config {
        segment_bytes: 32 << 10,
        queue_bytes: 8 << 10,
        batch_bytes: 4 << 10,
        cache_bytes: 4 << 10,
        hot_segments: 3,
        rewrite_live_percent: 50,
    }
}

pub(crate) struct World {
    pub(crate) disk: SimDisk,
    pub(crate) config: Config,
    log: Option<Log>,
    pub(crate) workload: Workload,
    rng: Rng,
    /// The acknowledged state.
    pub(crate) acked: Model,
    /// The state with all staged writes, which may or may not be on disk.
    pub(crate) staged: Model,
    /// Flushes that succeeded.
    pub(crate) flushes: u64,
    /// True if the log writes run tables, and is swept every few flushes.
    pub(crate) has_tables_and_sweeps: bool,
}

impl World {
    pub(crate) fn new(seed: u64, config: Config) -> Self {
        let mut rng = Rng::new(seed);
        let disk = SimDisk::new(rng.next_u64());
        let groups = rng.range(1..9);
        let workload = Workload::new(rng.fork(), groups);
        let acked = Model::default();
        let staged = Model::default();
        Self {
            disk,
            config,
            log: None,
            workload,
            rng,
            acked,
            staged,
            flushes: 0,
            has_tables_and_sweeps: false,
        }
    }

    pub(crate) fn log(&mut self) -> &mut Log {
        self.log.as_mut().expect("opened")
    }

    pub(crate) fn try_open(&mut self) -> Result<Recovery, String> {
        let disk = Arc::new(self.disk.clone());
        match Log::open(disk, Path::new(DIR), self.config.clone()) {
            Ok((mut log, recovery)) => {
                log.allow_run_tables(self.has_tables_and_sweeps);
                self.log = Some(log);
                Ok(recovery)
            }
            Err(error) => Err(format!("{error} ({:?})", std::error::Error::source(&error))),
        }
    }

    /// Opens the log and checks that no acknowledged write was lost.
    pub(crate) fn open_intact(&mut self) -> Result<Recovery, String> {
        let recovery = self.try_open()?;
        self.check_recovered(&recovery)?;
        Ok(recovery)
    }

    /// Compares the recovered state with the model, and continues from the recovered state.
    pub(crate) fn check_recovered(&mut self, recovery: &Recovery) -> Result<(), String> {
        if !recovery.damage.is_empty() || !recovery.faulty.is_empty() {
            return Err(format!("a crash was reported as corruption: {recovery:?}"));
        }
        let view = self.log().view();
        // At most one batch was in flight, and it is atomic.
        if let Err(difference) = self.acked.compare(&view, &mut self.rng) {
            self.staged.compare(&view, &mut self.rng).map_err(|other| {
                format!("neither what was acknowledged ({difference}) nor one batch more ({other})")
            })?;
            self.acked = self.staged.clone();
        }
        self.staged = self.acked.clone();
        Ok(())
    }

    /// Stages one submit. Returns false if it was rejected for its size or for lack of space.
    pub(crate) fn stage(&mut self) -> Result<bool, String> {
        let mut model = self.staged.clone();
        let writes = self.workload.submit(&mut model);
        match self.log().stage(writes) {
            Ok(_) => {
                self.staged = model;
                Ok(true)
            }
            Err(SubmitError::QueueFull | SubmitError::TooLarge { .. } | SubmitError::DiskFull) => {
                Ok(false)
            }
            Err(error) => Err(format!("rejected a valid write: {error}")),
        }
    }

    /// Flushes the batch. Returns false if the disk failed.
    pub(crate) fn flush(&mut self) -> bool {
        let flushed = self.log().flush().is_ok();
        if flushed {
            self.acked = self.staged.clone();
            self.flushes += 1;
        }
        flushed
    }

    /// Runs one housekeeping job. Returns false if the disk failed.
    pub(crate) fn run_job(&mut self) -> bool {
        if self.has_tables_and_sweeps && self.flushes.is_multiple_of(10) {
            self.log().start_sweep();
        }
        let Some(job) = self.log().next_job() else { return true };
        let done = job.run(&JobControl::default());
        self.log().finish_job(done).is_ok()
    }

    /// A few random steps; ends early when the disk fails.
    pub(crate) fn steps(&mut self, count: u64) -> Result<(), String> {
        for _ in 0..count {
            for _ in 0..self.rng.range(1..4) {
                self.stage()?;
            }
            if !self.flush() {
                return Ok(());
            }
            if self.rng.chance(2, 3) && !self.run_job() {
                return Ok(());
            }
            if self.rng.chance(1, 3) && self.log().confirm().is_err() {
                return Ok(());
            }
            if self.rng.chance(1, 10) {
                self.check()?;
            }
        }
        Ok(())
    }

    /// Checks that readers see exactly the acknowledged state.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        let view = self.log().view();
        self.acked.compare(&view, &mut self.rng)
    }

    /// Simulates a power loss.
    pub(crate) fn crash(&mut self) {
        self.log = None;
        self.disk.crash();
    }

    /// Simulates a process kill, which preserves the page cache.
    pub(crate) fn kill(&mut self) {
        self.log = None;
        self.disk.kill();
    }
}
