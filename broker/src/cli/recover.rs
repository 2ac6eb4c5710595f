//! `recover`: restores a cluster from the disks that are left, see [`crate::recover`].

use std::path::PathBuf;

use clap::Args;
use streamgauge_process::clock;
use tracing_subscriber::EnvFilter;

use super::error::CommandError;
use super::terminal::{log_to_stderr, print, table};
use crate::recover::{self, Fate, Mode};

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// The data directories of all surviving brokers.
    #[arg(required = true, value_name = "DATA_DIR")]
    directories: Vec<PathBuf>,
    /// A comma-separated list of the node ids of the permanently lost brokers.
    #[arg(long, required = true, value_delimiter = ',', value_name = "ID")]
    lost: Vec<i32>,
    /// Recover the partitions. This cannot be undone. Default: only list them.
    #[arg(long)]
    execute: bool,
}

pub(super) fn run(args: &RecoverArgs) -> Result<(), CommandError> {
    log_to_stderr(EnvFilter::new("warn"));
    let (mode, advice) = match args.execute {
        true => (
            Mode::Execute,
            "Restored. Start the remaining brokers, and never the lost ones.",
        ),
        false => (
            Mode::List,
            "Nothing is restored yet. Copy the directories, then add --execute.",
        ),
    };
    let fates = recover::run(&args.directories, &args.lost, mode, clock::now_ms())
        .map_err(|error| CommandError::Refused(error.to_string()))?;
    let heading = ["PARTITION", "FROM BROKER", "END OFFSET", "RECORDS"];
    let mut rows = vec![heading.map(String::from).to_vec()];
    rows.extend(fates.into_iter().map(|(name, fate)| row(name, fate)));
    print(&format!("{}\n{advice}\n", table(&rows)))
}

fn row(name: String, fate: Fate) -> Vec<String> {
    let (from, end, records) = match fate {
        Fate::Restored {
            from,
            end_offset,
            is_complete,
        } => {
            let records = if is_complete {
                "complete"
            } else {
                "the newest may be lost"
            };
            (from.to_string(), end_offset.to_string(), records)
        }
        Fate::Emptied => ("-".into(), "0".into(), "all lost; begins empty"),
        Fate::Unusable => ("-".into(), "-".into(), "no usable copy; stays offline"),
    };
    vec![name, from, end, records.into()]
}
