//! Runs the brokers of a multi-broker demo as child processes of this same executable.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::cli::error::CommandError;
use crate::cli::terminal::print;

/// A broker's inter-broker port is its client port plus this number.
const PEER_PORT_DISTANCE: u16 = 100;

const START_TIME_MAX: Duration = Duration::from_secs(60);
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

struct Node {
    id: u16,
    address: String,
    log: PathBuf,
    child: Child,
    has_ended: bool,
}

/// The demo's broker processes.
pub(super) struct Brokers {
    nodes: Vec<Node>,
    /// The address of the first broker's web UI.
    page: SocketAddr,
}

impl Brokers {
    /// Starts the brokers and waits until each one serves clients. They listen on `listen` and the
    /// following ports. The first broker serves the web UI on `page_port` if that is free.
    pub(super) async fn start(
        count: u16,
        listen: &str,
        page_port: u16,
        directory: &Path,
    ) -> Result<Self, CommandError> {
        let (host, first) = host_and_port(listen)?;
        let port = |distance: u16| {
            first.checked_add(distance).ok_or_else(|| {
                CommandError::Refused(format!("--listen {listen}: there are no ports after it"))
            })
        };
        let mut peers = Vec::new();
        for id in 1..=count {
            let peer_port = port(PEER_PORT_DISTANCE + id - 1)?;
            peers.push(format!("{id}@{host}:{peer_port}"));
        }
        let peers = peers.join(",");
        let pages = free_addresses(count, page_port);
        let pages = pages.map_err(CommandError::io("finding a free port"))?;
        let mut brokers = Self {
            nodes: Vec::new(),
            page: pages[0],
        };
        for (id, page) in (1..=count).zip(pages) {
            let address = format!("{host}:{}", port(id - 1)?);
            let node = start_node(id, address, &peers, page, directory)?;
            brokers.nodes.push(node);
        }
        brokers.wait_until_serving().await?;
        Ok(brokers)
    }

    /// The addresses of all brokers, as a comma-separated bootstrap list.
    pub(super) fn bootstrap(&self) -> String {
        let addresses = self.nodes.iter().map(|node| node.address.as_str());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// The address of the web UI.
    pub(super) fn page(&self) -> SocketAddr {
        self.page
    }

    /// A line for each broker, with its address, process id and log file.
    pub(super) fn describe(&self) -> String {
        let lines = self.nodes.iter().map(|node| {
            let pid = node.child.id().unwrap_or_default();
            let log = node.log.display();
            format!(
                "  broker {} on {} is process {pid}, its log {log}\n",
                node.id, node.address
            )
        });
        lines.collect()
    }

    /// Waits until each broker responds, which it does once it is registered. An open port is not
    /// enough: a broker listens earlier, and a new topic could then find too few brokers for its
    /// replicas.
    async fn wait_until_serving(&mut self) -> Result<(), CommandError> {
        let deadline = Instant::now() + START_TIME_MAX;
        for node in &mut self.nodes {
            while super::connect(&node.address).await.is_err() {
                let ended = node.child.try_wait().ok().flatten();
                if ended.is_some() || Instant::now() > deadline {
                    return Err(CommandError::Refused(format!(
                        "broker {} failed to start; help: see its log, {}",
                        node.id,
                        node.log.display()
                    )));
                }
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Reports brokers that exit. Fails once no majority is left.
    pub(super) async fn watch(&mut self) -> Result<(), CommandError> {
        loop {
            for node in &mut self.nodes {
                if node.has_ended {
                    continue;
                }
                if let Ok(Some(status)) = node.child.try_wait() {
                    node.has_ended = true;
                    let log = node.log.display();
                    print(&format!(
                        "broker {} has exited ({status}); its log: {log}\n",
                        node.id
                    ))?;
                }
            }
            let left = self.nodes.iter().filter(|node| !node.has_ended).count();
            if left <= self.nodes.len() / 2 {
                return Err(CommandError::Refused(format!(
                    "{left} of {} brokers are left, and a majority is needed",
                    self.nodes.len()
                )));
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Sends SIGTERM to all brokers and waits for them to exit. Kills any that take too long.
    pub(super) async fn stop(mut self) {
        for node in &self.nodes {
            let pid = node.child.id().and_then(|id| i32::try_from(id).ok());
            if let Some(pid) = pid.and_then(Pid::from_raw) {
                // Ignore errors: the broker may have just exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        let deadline = Instant::now() + STOP_TIME_MAX;
        for node in &mut self.nodes {
            if tokio::time::timeout_at(deadline, node.child.wait())
                .await
                .is_err()
            {
                eprintln!("broker {} does not stop and is killed", node.id);
                drop(node.child.kill().await);
            }
        }
    }
}

/// The first port at or above `wanted` that starts a range of free ports for `count` brokers.
pub(super) fn first_free_port(wanted: u16, count: u16) -> u16 {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let fits = |first: &u16| {
        (*first..first + count)
            .all(|port| is_free(port) && (count == 1 || is_free(port + PEER_PORT_DISTANCE)))
    };
    (wanted..wanted + 1_000).find(fits).unwrap_or(wanted)
}

fn host_and_port(listen: &str) -> Result<(&str, u16), CommandError> {
    let parts = listen.rsplit_once(':');
    parts
        .and_then(|(host, port)| Some((host, port.parse().ok()?)))
        .ok_or_else(|| CommandError::Refused(format!("--listen {listen} is not host:port")))
}

/// Finds `count` free local addresses. The first one has `first_port` if that is free.
fn free_addresses(count: u16, first_port: u16) -> io::Result<Vec<SocketAddr>> {
    let sockets = (0..count).map(|_| {
        let usual = TcpListener::bind((Ipv4Addr::LOCALHOST, first_port));
        usual.or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
    });
    // Keep all sockets open at the same time, so that their ports differ.
    let sockets: Vec<TcpListener> = sockets.collect::<io::Result<_>>()?;
    sockets.iter().map(TcpListener::local_addr).collect()
}

fn start_node(
    id: u16,
    address: String,
    peers: &str,
    page: SocketAddr,
    directory: &Path,
) -> Result<Node, CommandError> {
    let directory = directory.join(format!("broker-{id}"));
    let log = directory.join("broker.log");
    let failed = |name: &Path| CommandError::io(name.display().to_string());
    fs::create_dir_all(&directory).map_err(failed(&directory))?;
    let mut options = fs::OpenOptions::new();
    let output = options
        .create(true)
        .append(true)
        .open(&log)
        .map_err(failed(&log))?;
    let program = std::env::current_exe().map_err(CommandError::io("this program".to_owned()))?;
    let mut command = Command::new(program);
    command
        .arg("serve")
        .args(["--node-id", &id.to_string()])
        .arg("--data-dir")
        .arg(directory.join("data"))
        .args(["--listen", &address])
        .args(["--peers", peers])
        .args(["--set", &format!("http.listeners={page}")])
        .args(["--set", "group.initial.rebalance.delay.ms=0"])
        .args(["--set", "offsets.topic.num.partitions=4"])
        .stdin(Stdio::null())
        .stdout(output.try_clone().map_err(failed(&log))?)
        .stderr(output)
        // Use a separate process group, so that Ctrl-C reaches only the demo, which stops its
        // brokers.
        .process_group(0)
        .kill_on_drop(true);
    let child = command.spawn().map_err(failed(&log))?;
    Ok(Node {
        id,
        address,
        log,
        child,
        has_ended: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_skipped_for_clients_and_between_brokers() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        assert!(first_free_port(port, 1) > port);
        assert!(first_free_port(port - 2, 3) > port);
        assert!(first_free_port(port - PEER_PORT_DISTANCE, 3) > port - PEER_PORT_DISTANCE);
    }
}
