//! A Linux host with known figures: the files of its `/proc`, and a small file system.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Instant;

use super::*;

/// A host whose CPU, memory, disk space and inodes are in use to `percent`. Above 90, its network
/// has errors too.
pub struct Host {
    pub name: &'static str,
    percent: u64,
    pub proc: PathBuf,
    disk: PathBuf,
    /// The counters grow until this is dropped.
    _running: Sender<()>,
}

impl Host {
    pub fn start(drill: &Drill, name: &'static str, percent: u64) -> Host {
        let [proc, disk] = ["proc", "disk"].map(|it| drill.path(name).join(it));
        for directory in [&proc.join("1"), &proc.join("net"), &disk] {
            fs::create_dir_all(directory).unwrap();
        }
        // The cache is shared memory, which cannot be reclaimed.
        let (free, place) = ((100 - percent) * 100_000, disk.display());
        let memory = format!(
            "MemTotal: 10000000 kB\nMemFree: {free} kB\nMemAvailable: {free} kB\n\
             Cached: 4000000 kB\nShmem: 4000000 kB\n"
        );
        for (file, text) in [
            ("meminfo", memory),
            ("uptime", "1000.0 1000.0\n".into()),
            ("filesystems", "\text4\n".into()),
            ("1/mounts", format!("/dev/sda {place} ext4 rw 0 0\n")),
            (
                "1/mountinfo",
                format!("2 1 8:0 / {place} rw - ext4 /dev/sda rw\n"),
            ),
        ] {
            fs::write(proc.join(file), text).unwrap();
        }
        let (running, stopped) = channel();
        let (started, directory) = (Instant::now(), proc.clone());
        write_counters(&proc, percent, 0).unwrap();
        thread::spawn(move || {
            let step = Duration::from_millis(100);
            while stopped.recv_timeout(step) == Err(RecvTimeoutError::Timeout) {
                let steps = started.elapsed().as_millis() as u64 / 100;
                // The directory is removed at the end of the test.
                let _ = write_counters(&directory, percent, steps);
            }
        });
        Host {
            name,
            percent,
            proc,
            disk,
            _running: running,
        }
    }

    /// Runs a program with this host's name and file system.
    pub fn command(&self, program: &Path) -> Command {
        // The root directory takes an inode too.
        let script = r#"
            hostname "$1"
            mount -t tmpfs -o nr_blocks=100,nr_inodes=100 tmpfs "$2"
            head -c $(($3 * $(getconf PAGESIZE))) /dev/zero >"$2/2"
            for number in $(seq 3 "$3"); do : >"$2/$number"; done
            shift 3
            exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["-rmu", "sh", "-ec", script, "sh", self.name]);
        command.arg(&self.disk).arg(self.percent.to_string());
        command.arg(program).env_remove("HOSTNAME");
        command
    }

    /// Fills half of the file system that a [command](Host::command) sees.
    pub fn fill_disk(&self, process: &Process) {
        let path = format!("/proc/{}/root{}/dump", process.0.id(), self.disk.display());
        fs::write(path, vec![0; 50 * 4096]).unwrap();
    }

    /// Compares the last whole window with the files. The topics are those of CPU and memory, file
    /// systems, disks and network. A rate can be off by the age of a file.
    pub fn expect_figures(&self, drill: &Drill, label: &str, topics: [&str; 4]) {
        let share = self.percent as f64 / 100.0;
        let error_ratio = if self.percent > 90 { 0.05 } else { 0.0 };
        for (topic, column, expected, tolerance) in [
            (topics[0], "cpu_ratio", share, 1e-6),
            (topics[0], "memory_ratio", share, 1e-6),
            (topics[1], "used_ratio", share, 1e-6),
            (topics[2], "read_bytes_per_second", 512_000.0, 0.01),
            (topics[2], "written_bytes_per_second", 1_024_000.0, 0.01),
            (topics[2], "busy_ratio", 0.3, 0.01),
            (topics[3], "received_bytes_per_second", 7_000.0, 0.01),
            (topics[3], "sent_bytes_per_second", 9_000.0, 0.01),
            (topics[3], "error_ratio", error_ratio, 1e-6),
        ] {
            let query = format!(
                "SELECT {column} AS x FROM \"{topic}\" WHERE host = '{label}' \
                 AND {column} IS NOT NULL ORDER BY window_end DESC LIMIT 1"
            );
            let is_near = |it: f64| (it - expected).abs() <= tolerance * expected;
            drill.await_rows(&query, |found| {
                (found.first()).is_some_and(|it| it["x"].as_f64().is_some_and(is_near))
            });
        }
    }
}

/// A step is a tenth of a second. iowait falls, as Linux allows.
fn write_counters(proc: &Path, percent: u64, steps: u64) -> std::io::Result<()> {
    let by = |step: u64| step * (1_000 + steps);
    let (user, idle, wait) = (by(percent), by(100 - percent), 10_000_000 - steps);
    let cpu = format!("{user} 0 0 {idle} {wait} 0 0 0 0 0");
    let (read, written, busy_ms) = (by(100), by(200), by(30));
    let (received, sent, packets) = (by(700), by(900), by(10));
    let errors = by(u64::from(percent > 90));
    for (file, text) in [
        (
            "stat",
            format!("cpu  {cpu}\ncpu0 {cpu}\nbtime 1700000000\n"),
        ),
        (
            "diskstats",
            format!("8 0 sda 1 0 {read} 0 1 0 {written} 0 0 {busy_ms} 0\n"),
        ),
        (
            "net/dev",
            format!(
                "\n\neth0: {received} {packets} {errors} 0 0 0 0 0 {sent} {packets} 0 0 0 0 0 0\n"
            ),
        ),
    ] {
        fs::write(proc.join("next"), text)?;
        fs::rename(proc.join("next"), proc.join(file))?;
    }
    Ok(())
}
