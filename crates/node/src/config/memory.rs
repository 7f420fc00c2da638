//! How many counters fit into the memory that this process may use.

use std::fs;
use std::path::Path;

/// About twice a counter's size, which leaves room for growing tables and snapshots.
const BYTES_PER_KEY: u64 = 128;
/// Memory for everything but counters. It is capped at half of the total.
const RESERVED_BYTES: u64 = 128 << 20;

pub(super) fn keys_per_shard(memory_bytes: u64, shards: u32) -> u32 {
    let keys = (memory_bytes - RESERVED_BYTES.min(memory_bytes / 2)) / BYTES_PER_KEY;
    u32::try_from(keys / u64::from(shards.max(1))).unwrap_or(u32::MAX).max(1)
}

/// The least of the machine's memory and the limits of this process's cgroups. `None` if unknown.
pub(super) fn limit_bytes() -> Option<u64> {
    limit_in(|path| fs::read_to_string(path).ok())
}

fn limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read("/proc/meminfo".as_ref()).and_then(|text| {
        let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1024)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (root, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        limits.extend(
            groups.filter_map(|group| {
                read(&Path::new(root).join(group).join(file))?.trim().parse::<u64>().ok()
            }),
        );
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(cgroup: &str, limit: (&str, &str), expected: u64) {
        let files = [("/proc/meminfo", "MemTotal:   8 kB\n"), ("/proc/self/cgroup", cgroup), limit];
        let read =
            |path: &Path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned());
        assert_eq!(limit_in(read), Some(expected));
    }

    #[test]
    fn the_tightest_of_the_machine_and_all_enclosing_cgroups_counts() {
        check("0::/\n", ("/sys/fs/cgroup/memory.max", "max\n"), 8_192);
        check("0::/pod/app\n", ("/sys/fs/cgroup/pod/memory.max", "500\n"), 500);
        check("5:cpu:/\n4:memory:/docker/a\n", ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n"), 700);
    }

    #[test]
    fn keys_follow_the_memory() {
        assert_eq!(keys_per_shard(1 << 30, 1), 7 << 20);
        assert_eq!(keys_per_shard(64 << 20, 16), 16_384);
        assert_eq!(keys_per_shard(u64::MAX, 1), u32::MAX);
    }
}
