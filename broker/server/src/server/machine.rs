//! How much memory the broker may use: the least of what the machine has, what its container
//! allows, and the limits of the process.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};
use streamgauge_config::BrokerConfig;
use streamgauge_protocol::memory::BUDGET;

/// The working memory's default share of the available memory. Job state gets another quarter, and
/// the rest is for requests, logs and the allocator.
const WORKING_MEMORY_PERCENT: u64 = 45;

/// Sets the limit of the process's working memory budget.
pub(super) fn limit_working_memory(config: &BrokerConfig) {
    let share = || available_bytes().map(|bytes| bytes / 100 * WORKING_MEMORY_PERCENT);
    let bytes = config.working_memory_bytes_max().or_else(share);
    BUDGET.set_limit(
        bytes
            .and_then(|it| it.try_into().ok())
            .unwrap_or(usize::MAX),
    );
    BUDGET.set_headroom(|| headroom_bytes().unwrap_or(usize::MAX));
}

/// How much more memory the process can allocate. `None` outside of Linux.
fn headroom_bytes() -> Option<usize> {
    static AVAILABLE_BYTES: LazyLock<Option<u64>> = LazyLock::new(available_bytes);
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let left = |limit: Option<u64>, field: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(limit?.saturating_sub(kib << 10))
    };
    let of_data = left(getrlimit(Resource::Data).current, "VmData:");
    let least = of_data
        .into_iter()
        .chain(left(*AVAILABLE_BYTES, "RssAnon:"))
        .min();
    least?.try_into().ok()
}

/// The smallest of the physical memory, the cgroup limit and the rlimits. `None` if all are
/// unknown.
pub(super) fn available_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_container = cgroup_limit(&groups, Path::new("/sys/fs/cgroup"));
    let of_process = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    [physical_bytes(), of_container]
        .into_iter()
        .chain(of_process)
        .flatten()
        .min()
}

fn physical_bytes() -> Option<u64> {
    // SAFETY: `sysconf` only returns a number.
    let [pages, page_bytes] =
        [libc::_SC_PHYS_PAGES, libc::_SC_PAGESIZE].map(|name| unsafe { libc::sysconf(name) });
    u64::try_from(pages)
        .ok()?
        .checked_mul(u64::try_from(page_bytes).ok()?)
}

/// The lowest limit of the process's cgroup and its ancestors, in version 1 or 2. `groups` is
/// the text of `/proc/self/cgroup`. A container may have its own group mounted as the root.
fn cgroup_limit(groups: &str, mount: &Path) -> Option<u64> {
    let files = groups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, name) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        Some(groups.map(move |group| root.join(group).join(name)))
    });
    files
        .flatten()
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/c/memory.max", "700\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
        ] {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        assert_eq!(cgroup_limit("0::/a/b/c\n", mount.path()), Some(500));
        assert_eq!(
            cgroup_limit("3:cpu:/a\n2:memory:/docker/7\n", mount.path()),
            Some(300)
        );
        assert_eq!(cgroup_limit("0::/other\n", mount.path()), None);
        assert!(available_bytes() > Some(1 << 20));
    }
}
