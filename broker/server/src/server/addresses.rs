//! Keeps the addresses of the other brokers in a file, `peer-addresses`, as JSON.
//!
//! The metadata has these addresses too. But after a crash around a snapshot, a broker may have no
//! metadata until it reaches the controller, which need not be one of the initial voters.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_process::logging;

const FILE: &str = "peer-addresses";

type Addresses = BTreeMap<i32, String>;

/// Reads the last known addresses. They are only hints, so a missing file is no error.
pub fn read(directory: &Path) -> Addresses {
    serde_json::from_slice(&fs::read(directory.join(FILE)).unwrap_or_default()).unwrap_or_default()
}

/// Rewrites the file whenever the addresses in the metadata change, until the controller stops.
pub async fn follow(node: Arc<Node>, mut written: Addresses) {
    let mut changes = node.controller.changes();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let known: Addresses = node.controller.read(|image| {
            image
                .brokers()
                .filter_map(|known| Some((known.node_id, known.peer.clone()?)))
                .collect()
        });
        if known == written {
            continue;
        }
        let directory = node.directory.clone();
        let writing =
            tokio::task::spawn_blocking(move || write(&directory, &known).map(|()| known));
        match writing.await.map_err(io::Error::from).flatten() {
            Ok(known) => written = known,
            Err(error) => {
                logging::warn!(%error, "the addresses of other brokers could not be saved")
            }
        }
    }
}

fn write(directory: &Path, addresses: &Addresses) -> io::Result<()> {
    let new = directory.join(FILE).with_extension("tmp");
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec(addresses)?)?;
    file.sync_all()?;
    fs::rename(new, directory.join(FILE))?;
    File::open(directory)?.sync_all()
}
