//! Reports how much a query has read, and why its result may be incomplete.

use std::time::Duration;

use serde::Serialize;
use streamgauge_batch::adhoc::{Run, Step, Tally, unreadable_warnings};
use streamgauge_batch::remedy::is_of_event_time;
use streamgauge_diagnostics::{Warning, count_text};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::memory::Shortage;

/// The limit that ended a query early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Limit {
    Rows,
    Bytes,
    Time,
    Memory,
    Cancelled,
}

impl Limit {
    pub(super) fn of(step: &Step) -> Option<Limit> {
        match step {
            Step::MemoryFull => Some(Limit::Memory),
            Step::Stopped => Some(Limit::Time),
            _ => None,
        }
    }
}

/// Record timestamps in milliseconds. The end is exclusive.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Period {
    pub from: i64,
    pub to: i64,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// A sentence that reports the counts.
    pub text: String,
    pub records: u64,
    /// The size of the fetched batches.
    pub bytes: u64,
    pub rows: usize,
    pub unreadable: u64,
    pub late: u64,
    pub limit: Option<Limit>,
    /// If a limit excluded older records: the period whose records were all read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) covered: Option<Period>,
    #[serde(skip)]
    pub warnings: Vec<Warning>,
    /// True if retention has deleted records before they were read.
    #[serde(skip)]
    pub(super) has_lost_records: bool,
    /// Set if the working memory budget has ended the query.
    #[serde(skip)]
    pub(super) shortage: Option<Shortage>,
    #[serde(skip)]
    tally: Tally,
    /// A warning for each reason in the tally.
    #[serde(skip)]
    skipped: Vec<String>,
}

impl Summary {
    pub(super) fn take_counts(&mut self, run: &Run) {
        (self.tally, self.warnings) = (run.tally(), run.warnings());
        // Reword the warnings: unlike a job, a query does not sample the newest records.
        for warning in &mut self.warnings {
            warning.text = warning.text.replace("recent records", "sampled records");
        }
        (self.records, self.late) = (self.tally.records, self.tally.late);
        self.unreadable = self.tally.unreadable.values().map(|it| it.count).sum();
        self.skipped = unreadable_warnings(run);
    }

    /// If a limit excluded older records: the timestamp from which all records were read.
    pub fn covered_since_ms(&self) -> Option<i64> {
        self.covered.map(|period| period.from)
    }

    /// True if a record was dropped because it was late or had no usable event time.
    pub(super) fn has_lost_times(&self) -> bool {
        self.late > 0 || self.tally.unreadable.keys().any(|it| is_of_event_time(it))
    }

    /// Fills in `text` and `warnings` from the counts. `time` is the query's duration.
    pub(super) fn conclude(&mut self, time: Duration) {
        let (records, size) = (count_text(self.records, "record"), size(self.bytes));
        self.text = format!("Read {records} ({size}) in {:.2} s", time.as_secs_f64());
        self.text.push_str(&match self.unreadable {
            0 => ", none unreadable".to_owned(),
            count => format!(", {count} unreadable"),
        });
        if self.late > 0 {
            self.text.push_str(&format!(", {} late", self.late));
        }
        if self.tally.tombstones > 0 {
            self.text.push_str(&format!(
                ", {}",
                count_text(self.tally.tombstones, "tombstone")
            ));
        }
        self.text.push('.');
        let mut texts = self.skipped.clone();
        if let Some(Period { from, to }) = self.covered {
            let (from, to) = (timestamp_text(from), timestamp_text(to));
            // Do not suggest `streamgauge sql` for a memory limit, since it has one too.
            let remedy = match self.limit {
                Some(Limit::Memory) => "select fewer rows or columns",
                _ => "narrow the query, or use `streamgauge sql`",
            };
            texts.push(format!(
                "only the newest records were read: the result covers the record timestamps from \
                 {from} to {to}, and lacks some or all of the earlier records, also in joins and \
                 window functions; help: {remedy}"
            ));
        }
        if let Some(shortage) = self.shortage {
            texts.push(format!(
                "the query has ended early: {shortage}, or use `streamgauge sql`"
            ));
        }
        if self.has_lost_records {
            texts.push("retention deleted some records before the query read them".to_owned());
        }
        self.warnings
            .splice(..0, texts.into_iter().map(Warning::of_declaration));
    }
}

fn size(bytes: u64) -> String {
    let units = [(1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(unit, _)| bytes as f64 >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit),
        None => count_text(bytes, "byte"),
    }
}
