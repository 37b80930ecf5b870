//! Finds the memory that this process may use on Linux.

use std::path::Path;

/// Reads a file of `/proc` or `/sys`.
type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// Returns the memory and swap space of the machine, or the lower limits of the process's cgroups.
pub(super) fn usable_bytes() -> Option<u64> {
    usable_bytes_in(&|path| std::fs::read_to_string(path).ok())
}

fn usable_bytes_in(read: ReadFile<'_>) -> Option<u64> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let mut memory = meminfo_bytes(&meminfo, "MemTotal:")?;
    let mut swap = meminfo_bytes(&meminfo, "SwapTotal:").unwrap_or(0);
    let mut both = u64::MAX;
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let Some((controllers, cgroup)) = fields.next().zip(fields.next()) else { continue };
        let limit = |file| cgroup_limit(read, controllers, cgroup, file);
        // Version 2 of cgroups lists no controllers.
        if controllers.is_empty() {
            memory = memory.min(limit("memory.max"));
            swap = swap.min(limit("memory.swap.max"));
        } else if controllers.split(',').any(|controller| controller == "memory") {
            memory = memory.min(limit("memory.limit_in_bytes"));
            both = limit("memory.memsw.limit_in_bytes");
        }
    }
    Some(both.min(memory + swap))
}

fn meminfo_bytes(meminfo: &str, label: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix(label))?;
    let kibibytes: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// Returns the lowest limit of a cgroup and its ancestors. In a container, only the root may be mounted.
fn cgroup_limit(read: ReadFile<'_>, controllers: &str, cgroup: &str, file: &str) -> u64 {
    let mount = Path::new("/sys/fs/cgroup").join(controllers);
    let cgroups = Path::new(cgroup.trim_start_matches('/')).ancestors();
    let values = cgroups.filter_map(|cgroup| read(&mount.join(cgroup).join(file)));
    values.filter_map(|value| value.trim().parse().ok()).min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: (&str, &str) = ("/proc/meminfo", "MemTotal:  1000 kB\nSwapTotal:  10 kB\n");

    fn usable(files: &[(&str, &str)]) -> Option<u64> {
        usable_bytes_in(&|path| {
            let (_, content) = files.iter().find(|(name, _)| Path::new(name) == path)?;
            Some((*content).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_machine_and_cgroups_applies() {
        assert_eq!(usable(&[]), None);
        assert_eq!(usable(&[MEMINFO]), Some(1_010 * 1024));
        let version_2 = [
            MEMINFO,
            ("/proc/self/cgroup", "0::/pod/broker\n"),
            ("/sys/fs/cgroup/pod/broker/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/broker/memory.swap.max", "0\n"),
            ("/sys/fs/cgroup/pod/memory.max", "5000\n"),
        ];
        assert_eq!(usable(&version_2), Some(5_000));
        let version_1 = [
            MEMINFO,
            ("/proc/self/cgroup", "3:cpu:/docker/1\n2:memory:/docker/1\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n"),
            ("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes", "6000\n"),
        ];
        assert_eq!(usable(&version_1), Some(6_000));
    }
}
