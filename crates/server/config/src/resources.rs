//! Parses `--memory-limit`, and derives its default from the machine's RAM and cgroup limits.

use std::fs;
use std::path::Path;

use budget::{LIMIT_BYTES_MIN, Memory};

/// Why `--memory-limit` is invalid. Each variant contains the rejected value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemoryLimitError {
    #[error("--memory-limit={}: a member needs at least {}MiB", .0, LIMIT_BYTES_MIN >> 20)]
    TooSmall(String),
    #[error("--memory-limit={0}: expected a size, such as 512MiB or 2GB")]
    NotASize(String),
}

/// Parses `--memory-limit` into bytes. Returns `None` if the text is empty.
pub(crate) fn memory_limit(text: &str) -> Result<Option<u64>, MemoryLimitError> {
    if text.is_empty() {
        return Ok(None);
    }
    match go::parse_size(text) {
        Some(bytes) if bytes >= LIMIT_BYTES_MIN => Ok(Some(bytes)),
        Some(_) => Err(MemoryLimitError::TooSmall(text.to_owned())),
        None => Err(MemoryLimitError::NotASize(text.to_owned())),
    }
}

/// Creates the default memory budget: half of the machine's RAM, or three quarters of the cgroup
/// limit if that is less. The other half of the RAM is left for the page cache, which holds the
/// storage engine's files. There is no limit if the system does not report its memory.
///
/// A single large read may exceed the budget by a third, which is the remaining quarter of the
/// cgroup limit. etcd would use that memory too.
pub(crate) fn default_memory() -> Memory {
    detect_memory_budget(|path| fs::read_to_string(path).ok())
}

/// Computes the default budget from the `/proc` and `/sys` files that `read` returns. The member's
/// caches grow beyond their default sizes only under a cgroup limit, because the machine's RAM is
/// shared with other processes.
fn detect_memory_budget(read: impl Fn(&Path) -> Option<String>) -> Memory {
    let machine = machine_bytes(&read).map_or(u64::MAX, |bytes| bytes / 2);
    let cgroup = cgroup_bytes(&read).map_or(u64::MAX, |bytes| bytes / 4 * 3);
    let limit = machine.min(cgroup);
    // A cgroup limit counts only if it is the tighter one, because Kubernetes limits the parent
    // cgroup of all pods to nearly the whole machine.
    let create = if cgroup < machine { Memory::with_ceiling } else { Memory::with_default_caches };
    create(limit, limit.saturating_add(limit / 3))
}

fn machine_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let row = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    row.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1 << 10)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors.
fn cgroup_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let Some((_, line)) = line.split_once(':') else { continue };
        let (root, files, group): (_, &[&str], _) = match line.split_once(':') {
            // cgroup v2. Above `memory.high`, the kernel throttles the process until it nearly
            // stops.
            Some(("", group)) => ("/sys/fs/cgroup", &["memory.high", "memory.max"], group),
            Some((controllers, group))
                if controllers.split(',').any(|controller| controller == "memory") =>
            {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group)
            }
            _ => continue,
        };
        // In a container, the root is the container's own cgroup, and the others may be missing.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts =
                files.iter().filter_map(|file| read(&Path::new(root).join(group).join(file)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limit_must_be_a_size_of_at_least_the_minimum() {
        assert_eq!(memory_limit(""), Ok(None));
        assert_eq!(memory_limit("512MiB"), Ok(Some(512 << 20)));
        let message = memory_limit("512").unwrap_err().to_string();
        assert_eq!(message, "--memory-limit=512: a member needs at least 256MiB");
        assert!(memory_limit("much").is_err());
    }

    #[test]
    fn the_default_follows_the_lowest_machine_or_cgroup_limit() {
        let with_cgroups = |groups: &str| {
            let files = [
                ("/proc/meminfo", "MemTotal:       8388608 kB\nMemFree: 1 kB\n"),
                ("/proc/self/cgroup", groups),
                ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
                ("/sys/fs/cgroup/a/memory.max", "2000\n"),
                ("/sys/fs/cgroup/pods/memory.max", "8000000000\n"),
                ("/sys/fs/cgroup/pods/own/memory.max", "4294967296\n"),
                ("/sys/fs/cgroup/high/memory.high", "1000\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
            ];
            detect_memory_budget(|path| {
                let file = files.iter().find(|(name, _)| Path::new(name) == path);
                file.map(|(_, text)| (*text).to_owned())
            })
        };
        assert_eq!(with_cgroups("0::/\n").limit(), 4 << 30);
        assert_eq!(with_cgroups("0::/a/b\n").limit(), 1_500);
        assert_eq!(with_cgroups("5:cpu:/a\n4:memory:/docker/c\n").limit(), 2_250);
        assert_eq!(with_cgroups("0::/high\n").limit(), 750);
        assert_eq!(detect_memory_budget(|_| None).limit(), u64::MAX);
        let cache_mib = |groups: &str| with_cgroups(groups).shares().engine_cache >> 20;
        assert_eq!(["0::/", "0::/pods", "0::/pods/own"].map(cache_mib), [64, 64, 256]);
    }
}
