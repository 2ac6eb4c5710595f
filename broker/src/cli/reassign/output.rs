//! Prints the plan and the result to stdout, and progress to stderr.

use std::collections::HashMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use serde_json::{Value, json};

use super::super::terminal::{or_dash, printable, table};
use super::super::topic::row;
use super::cluster_state::ClusterState;
use super::plan::Move;

/// The time between two progress lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
const STALL_TIME: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Planned,
    Balanced,
    /// The broker is drained but still running, and can be shut down.
    Drained,
    Removed,
    Cancelled,
}

pub(super) struct Status {
    pub moves_done: usize,
    pub moves: usize,
    pub bytes: u64,
    pub bytes_left: u64,
    /// What the command is waiting for, other than the copying of replicas.
    pub note: Option<String>,
}

/// A broker's share of the replicas, leaders and bytes.
#[derive(Default)]
struct Share {
    replicas: u64,
    leaders: u64,
    bytes: u64,
}

/// The broker's share after `moves`.
fn share(cluster: &ClusterState, moves: &[Move], broker: i32) -> Share {
    let targets: HashMap<_, _> = moves.iter().map(|it| (&it.partition, &it.to)).collect();
    let mut share = Share::default();
    for (id, partition) in &cluster.partitions {
        let replicas = targets.get(id).copied().unwrap_or(&partition.replicas);
        if replicas.contains(&broker) {
            share.replicas += 1;
            share.leaders += u64::from(replicas.first() == Some(&broker));
            share.bytes += partition.bytes;
        }
    }
    share
}

/// A table of each broker's load before and after the moves, followed by the totals of the moves.
pub(super) fn plan_text(cluster: &ClusterState, moves: &[Move]) -> String {
    let change = |old: String, new: String| match old == new {
        true => old,
        false => format!("{old} -> {new}"),
    };
    let mut rows = vec![row([
        "BROKER", "RACK", "STATE", "REPLICAS", "LEADERS", "SIZE",
    ])];
    for (&id, broker) in &cluster.brokers {
        let (old, new) = (share(cluster, &[], id), share(cluster, moves, id));
        let state = match (broker.is_up, cluster.is_cordoned(id)) {
            (false, _) => "down",
            (true, true) => "cordoned",
            (true, false) => "up",
        };
        rows.push(vec![
            id.to_string(),
            or_dash(broker.rack.clone().unwrap_or_default()),
            state.to_owned(),
            change(old.replicas.to_string(), new.replicas.to_string()),
            change(old.leaders.to_string(), new.leaders.to_string()),
            change(
                HumanBytes(old.bytes).to_string(),
                HumanBytes(new.bytes).to_string(),
            ),
        ]);
    }
    format!(
        "{}Replicas to move: {} ({}). Preferred leaders to change: {}.\n",
        table(&rows),
        moves.iter().flat_map(Move::adding).count(),
        HumanBytes(moves.iter().map(Move::copied_bytes).sum()),
        moves
            .iter()
            .filter(|it| it.from.first() != it.to.first())
            .count(),
    )
}

pub(super) fn moves_text(moves: &[Move]) -> String {
    let ids = |ids: &[i32]| Vec::from_iter(ids.iter().map(i32::to_string)).join(",");
    let mut rows = vec![row(["PARTITION", "FROM", "TO", "COPIES"])];
    rows.extend(moves.iter().map(|it| {
        let copied = it
            .copies()
            .then(|| HumanBytes(it.copied_bytes()).to_string());
        let copied = or_dash(copied.unwrap_or_default());
        vec![it.partition.to_string(), ids(&it.from), ids(&it.to), copied]
    }));
    match moves.is_empty() {
        true => String::new(),
        false => table(&rows) + "\n",
    }
}

/// The result as JSON. `moves` are the planned moves in a dry run, and otherwise the completed
/// ones.
pub(super) fn json(
    outcome: Outcome,
    cluster: &ClusterState,
    moves: &[Move],
    notes: &[String],
) -> Value {
    let pending = if outcome == Outcome::Planned {
        moves
    } else {
        &[]
    };
    let brokers = cluster.brokers.iter().map(|(&id, broker)| {
        let Share {
            replicas,
            leaders,
            bytes,
        } = share(cluster, pending, id);
        json!({
            "id": id, "rack": broker.rack, "up": broker.is_up,
            "replicas": replicas, "leaders": leaders, "bytes": bytes,
        })
    });
    let moves = moves.iter().map(|it| {
        json!({
            "topic": it.partition.topic, "partition": it.partition.partition,
            "from": it.from, "to": it.to, "bytes": it.copied_bytes(),
        })
    });
    json!({
        "outcome": outcome,
        "moves": Vec::from_iter(moves),
        "brokers": Vec::from_iter(brokers),
        "notes": notes,
    })
}

/// Prints a line to stderr, ignoring errors such as a closed pipe.
pub(super) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(text));
}

/// A progress line, redrawn in place on a terminal and otherwise printed periodically.
pub(super) struct Progress {
    bar: ProgressBar,
    printed_at: Option<Instant>,
    /// The best progress so far, as moves done and bytes left, and when it was reached.
    best: (usize, u64, Instant),
}

impl Progress {
    pub fn new() -> Progress {
        let style = ProgressStyle::with_template("{bar:20} {wide_msg}");
        let bar = ProgressBar::new(1)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            .with_finish(ProgressFinish::AndClear);
        Progress {
            bar,
            printed_at: None,
            best: (0, u64::MAX, Instant::now()),
        }
    }

    pub fn show(&mut self, status: &Status) {
        if status.moves_done > self.best.0 || status.bytes_left < self.best.1 {
            self.best = (status.moves_done, status.bytes_left, Instant::now());
        }
        let copied = status.bytes.saturating_sub(status.bytes_left);
        let mut line = format!(
            "{} of {} partitions, {} of {}",
            status.moves_done,
            status.moves,
            HumanBytes(copied),
            HumanBytes(status.bytes)
        );
        if let Some(note) = &status.note {
            line = format!("{line}; {note}");
        } else if self.best.2.elapsed() > STALL_TIME {
            line += "; stalled, perhaps by a throttle below the produce rate or a full disk";
        }
        // Count each move as one extra byte, so that empty partitions advance the bar too.
        self.bar.set_length(status.bytes + status.moves as u64);
        self.bar.set_position(copied + status.moves_done as u64);
        self.say(&line);
    }

    pub fn say(&mut self, line: &str) {
        self.bar.set_message(printable(line));
        if self.bar.is_hidden()
            && self
                .printed_at
                .is_none_or(|at| at.elapsed() >= LINE_INTERVAL)
        {
            self.printed_at = Some(Instant::now());
            note(line);
        }
    }
}
