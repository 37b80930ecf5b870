//! Process and machine statistics from Linux's `/proc`, and CPU pinning. On other operating systems
//! the statistics are unavailable.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::Serialize;

use cli::output::say;

/// `USER_HZ`, the unit of CPU times in `/proc`. It is the same on every architecture.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the user plus system time of a process.
pub(crate) fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    cpu_ticks(&stat).map(|ticks| Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

/// Returns the user plus system time of those threads of a process whose name contains `name`.
pub(crate) fn thread_cpu_time(pid: u32, name: &str) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    let ticks: u64 =
        stats.filter(|stat| stat.contains(name)).filter_map(|stat| cpu_ticks(&stat)).sum();
    Some(Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

/// How often threads have left a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContextSwitches {
    /// A thread went to sleep, so that something had to wake it.
    pub(crate) voluntary: u64,
    /// The kernel gave the core of a running thread to another.
    pub(crate) involuntary: u64,
}

impl ContextSwitches {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            voluntary: self.voluntary + other.voluntary,
            involuntary: self.involuntary + other.involuntary,
        }
    }

    /// The counts of a process decrease when one of its threads exits.
    pub(crate) const fn since(self, before: Self) -> Self {
        Self {
            voluntary: self.voluntary.saturating_sub(before.voluntary),
            involuntary: self.involuntary.saturating_sub(before.involuntary),
        }
    }
}

/// Returns the context switches of the current threads of a process.
pub(crate) fn context_switches(pid: u32) -> Option<ContextSwitches> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let statuses =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    statuses.filter_map(|status| parse_context_switches(&status)).reduce(ContextSwitches::plus)
}

fn parse_context_switches(status: &str) -> Option<ContextSwitches> {
    let count =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok();
    Some(ContextSwitches {
        voluntary: count("voluntary_ctxt_switches:")?,
        involuntary: count("nonvoluntary_ctxt_switches:")?,
    })
}

fn cpu_ticks(stat: &str) -> Option<u64> {
    // The command name, in parentheses, may contain any character.
    let (_, fields) = stat.rsplit_once(") ")?;
    // `utime` and `stime` are the fields 14 and 15 in proc_pid_stat(5), and these start at field 3.
    let mut fields = fields.split(' ').skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Returns the busy time of all cores, including time stolen by other virtual machines.
pub(crate) fn busy_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    busy_ticks(&stat).map(|ticks| Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

/// Parses `cpu user nice system idle iowait irq softirq steal …`. Interrupt time is excluded,
/// because the benchmark causes most of it.
fn busy_ticks(stat: &str) -> Option<u64> {
    let all = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: Vec<u64> = all.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    Some(ticks.get(..3)?.iter().sum::<u64>() + ticks.get(7)?)
}

/// The memory usage of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Memory {
    /// Resident set size, including mapped files.
    pub(crate) resident_bytes: u64,
    /// The part of the resident set that no file backs: heap and stacks.
    pub(crate) anonymous_bytes: u64,
    /// The largest resident set size since the process started.
    pub(crate) peak_resident_bytes: u64,
}

pub(crate) fn memory(pid: u32) -> Option<Memory> {
    fs::read_to_string(format!("/proc/{pid}/status")).ok().and_then(|status| parse_memory(&status))
}

fn parse_memory(status: &str) -> Option<Memory> {
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib * 1024)
    };
    Some(Memory {
        resident_bytes: bytes("VmRSS:")?,
        anonymous_bytes: bytes("RssAnon:")?,
        peak_resident_bytes: bytes("VmHWM:")?,
    })
}

/// Pins all threads of a process to one core. New threads and child processes inherit the affinity.
pub(crate) fn pin_to_core(core: usize, pid: u32) -> anyhow::Result<()> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .with_context(|| format!("cannot list the threads of process {pid}"))?;
    let mut pinned = 0;
    for thread in threads.flatten() {
        let id = thread.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
        // The call fails for a thread that has just exited, which is harmless.
        pinned += usize::from(sched_setaffinity(id, &cpu_set(core)).is_ok());
    }
    ensure!(pinned > 0, "cannot pin process {pid} to CPU core {core}");
    Ok(())
}

fn cpu_set(core: usize) -> CpuSet {
    let mut set = CpuSet::new();
    set.set(core);
    set
}

/// Raises the open-file limit to the hard limit, because each connection needs a descriptor.
pub(crate) fn raise_open_files() {
    let limits = getrlimit(Resource::Nofile);
    // If this fails, opening the connections reports the error later.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limits.maximum, ..limits });
}

/// Returns the disk space allocated to a directory tree, regardless of apparent file sizes.
pub(crate) fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            // `st_blocks` counts 512-byte units on every file system.
            Ok(metadata) => metadata.blocks() * 512,
            // The file was just removed.
            Err(_) => 0,
        })
        .sum()
}

/// The machine that runs the benchmark.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    pub(crate) cores: usize,
    pub(crate) kernel: String,
    /// Device, mount point and type of the file system that contains the data directory.
    pub(crate) file_system: String,
    /// The 1-minute load average before the start. Above 0.5, other work is running.
    pub(crate) load_average: Option<f64>,
}

impl Machine {
    pub(crate) fn inspect(data: &Path) -> Self {
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: kernel.trim().to_owned(),
            file_system: file_system(&mounts, data).unwrap_or_default(),
            load_average: load.split(' ').next().and_then(|load| load.parse().ok()),
        }
    }

    /// Rejects an in-memory file system, where fsync does nothing.
    pub(crate) fn require_disk(&self, data: &Path) -> anyhow::Result<()> {
        if self.file_system.ends_with(" tmpfs") || self.file_system.ends_with(" ramfs") {
            bail!(
                "{} is on an in-memory file system ({}), where fsync does nothing; set --data to a \
                 directory on a disk",
                data.display(),
                self.file_system
            );
        }
        Ok(())
    }

    pub(crate) fn print(&self) {
        say!(
            "{} cores, Linux {}, data on {}, load average at start: {}",
            self.cores,
            self.kernel,
            self.file_system,
            self.load_average.map_or_else(|| "unknown".to_owned(), |load| load.to_string())
        );
    }
}

/// Returns the mount with the longest path that contains `data`.
fn file_system(mounts: &str, data: &Path) -> Option<String> {
    let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    fields
        .filter(|fields| fields.len() >= 3 && data.starts_with(fields[1]))
        .max_by_key(|fields| fields[1].len())
        .map(|fields| fields[..3].join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_ignore_parentheses_in_command_name() {
        let stat = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 21 34 0 0";
        assert_eq!(cpu_ticks(stat), Some(55));
    }

    #[test]
    fn context_switches_distinguish_sleeps_from_preemptions() {
        let status = "Name:\tx\nnonvoluntary_ctxt_switches:\t3\nvoluntary_ctxt_switches:\t40\n";
        let switches = ContextSwitches { voluntary: 40, involuntary: 3 };
        assert_eq!(parse_context_switches(status), Some(switches));
    }

    #[test]
    fn busy_ticks_include_steal_and_exclude_iowait() {
        assert_eq!(busy_ticks("cpu  1 2 3 100 200 10 20 4 0 0\ncpu0 1 1 1\n"), Some(10));
    }

    #[test]
    fn memory_is_parsed_from_kibibytes() {
        let status = "Name:\tx\nVmHWM:\t    20 kB\nVmRSS:\t    12 kB\nRssAnon:\t     4 kB\n";
        let memory = Memory {
            resident_bytes: 12 << 10,
            anonymous_bytes: 4 << 10,
            peak_resident_bytes: 20 << 10,
        };
        assert_eq!(parse_memory(status), Some(memory));
    }

    #[test]
    fn file_system_is_deepest_mount_containing_path() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n";
        let at = |path| file_system(mounts, Path::new(path)).unwrap();
        assert_eq!(at("/tmp/bench"), "tmpfs /tmp tmpfs");
        assert_eq!(at("/tmpx"), "/dev/a / ext4");
    }
}
