//! Reads the resource usage of this process and its disk from the operating system.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// The unit of CPU times in `/proc`, which is the same on all Linux systems.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU and memory usage of this process. All values are 0 without `/proc`, as on macOS.
#[derive(Debug, Clone, Copy, Default)]
pub struct Process {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub private_bytes: u64,
    pub virtual_bytes: u64,
}

impl Process {
    pub fn read() -> Process {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let bytes = |field: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(field));
            let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
            kibibytes.unwrap_or(0) * 1024
        };
        Process {
            cpu_seconds: cpu_seconds(&fs::read_to_string("/proc/self/stat").unwrap_or_default()),
            resident_bytes: bytes("VmRSS:"),
            private_bytes: bytes("RssAnon:"),
            virtual_bytes: bytes("VmSize:"),
        }
    }
}

/// Returns the user plus system CPU time, given the text of `/proc/self/stat`.
fn cpu_seconds(stat: &str) -> f64 {
    // Skip the program's name, which is in parentheses and may contain spaces and parentheses.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let times = fields.split_whitespace().skip(11).take(2);
    let ticks: f64 = times.filter_map(|ticks| ticks.parse::<f64>().ok()).sum();
    ticks / TICKS_PER_SECOND
}

pub fn open_files() -> usize {
    fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The total and free space of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Disk {
    pub size_bytes: u64,
    pub free_bytes: u64,
}

impl Disk {
    /// The disk that holds `directory`.
    pub fn of(directory: &Path) -> Option<Disk> {
        let space = rustix::fs::statvfs(directory).ok()?;
        Some(Disk {
            size_bytes: space.f_blocks.saturating_mul(space.f_frsize),
            free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_found_behind_any_program_name() {
        let stat = "17 (a) b (c) S 1 17 17 0 -1 4194304 900 0 0 0 150 25 0 0 20 0 9 0 400";
        assert_eq!(cpu_seconds(stat), 1.75);
        assert_eq!(cpu_seconds(""), 0.0);
    }

    #[test]
    fn the_system_tells_of_this_process() {
        if cfg!(target_os = "linux") {
            let process = Process::read();
            assert!(process.private_bytes > 0 && process.private_bytes <= process.resident_bytes);
            assert!(process.resident_bytes <= process.virtual_bytes);
            assert!(open_files() >= 3);
        }
        let disk = Disk::of(Path::new("/")).unwrap();
        assert!(disk.size_bytes > 0 && disk.free_bytes <= disk.size_bytes);
    }
}
