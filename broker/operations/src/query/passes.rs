//! Runs a query over the zones that [`Skipping`] chooses, in further passes if those are too few.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use streamgauge_batch::adhoc::skipping::{Choice, Skipping, Verdict};
use streamgauge_batch::adhoc::{Row, Step};
use streamgauge_diagnostics::Warning;

use super::bounds::{ZonesLoaded, load_zones, skipping, with_skipping};
use super::summary::Period;
use super::{Limit, Query, Summary, new_run};
use crate::error::OperationError;

/// Budgets for trying the oldest records first, in a query that may end early: the bytes to read
/// before the first row if its filter can skip zones, and the total bytes of records and rows.
const FIRST_ROW_BYTES: u64 = 512 << 10;
const TRIAL_BYTES: u64 = 16 << 20;
/// Memory limit for the rows of a [`Fallback`]. It is not reserved, since a query must hold no
/// working memory while it waits for bounds.
const FALLBACK_BYTES_MAX: usize = 1 << 20;

/// The result of a top-N query's last complete pass, used if the next runs out of time or memory.
/// Passes read forwards, so an aborted one lacks the newest records, which often matter most.
pub(super) struct Fallback {
    rows: Vec<Row>,
    summary: Summary,
    covered: Range<i64>,
}

impl Fallback {
    /// Creates a fallback from the leading rows that fit in `FALLBACK_BYTES_MAX`.
    fn new(mut rows: Vec<Row>, mut summary: Summary, covered: Range<i64>) -> Fallback {
        let mut bytes = 0;
        rows.retain(|row| {
            bytes += size_of::<Row>() + row.json.len();
            bytes <= FALLBACK_BYTES_MAX
        });
        rows.shrink_to_fit();
        if rows.len() < summary.rows {
            (summary.rows, summary.limit) = (rows.len(), Some(Limit::Rows));
        }
        Fallback {
            rows,
            summary,
            covered,
        }
    }

    /// True if `later` contains all of the fallback's rows, as soon happens with an ascending
    /// order.
    fn is_within(&self, later: &[Row]) -> bool {
        let mut later = later.iter();
        (self.rows.iter()).all(|row| later.any(|it| it.json == row.json))
    }
}

impl Query<'_> {
    /// Chooses the records for the first pass. Returns any rows that a trial read has produced.
    pub(super) async fn begin(&mut self) -> Result<Vec<Row>, OperationError> {
        self.skipping = skipping(self.session, &self.prepared, &self.input, &self.options).await?;
        let (mut rows, mut row_bytes) = (Vec::new(), 0);
        let limit = self.skipping.as_ref().and_then(Skipping::early_limit);
        let has_demand = self.skipping.as_ref().is_some_and(Skipping::has_demand);
        while limit.is_some() && self.run.is_some() {
            let bytes_max = match rows.is_empty() && has_demand {
                true => FIRST_ROW_BYTES,
                false => TRIAL_BYTES,
            };
            if self.summary.bytes + row_bytes >= bytes_max.min(self.options.bytes_max) {
                break;
            }
            let found = self.advance().await?;
            row_bytes += found.iter().map(|it| it.json.len() as u64).sum::<u64>();
            rows.extend(found);
        }
        let bytes_per_row = self.summary.bytes.checked_div(rows.len() as u64);
        if let Some((bytes, limit)) = bytes_per_row.zip(limit).filter(|_| !has_demand)
            && bytes.saturating_mul(limit as u64) <= self.options.bytes_max / 2
        {
            // Turn skipping off: at this rate, the query has its rows well before the scan limit.
            self.skipping = None;
        }
        if self.run.is_some() {
            self.choose().await;
        }
        if limit.is_some() && !self.choice.skipped.is_empty() {
            self.restart();
            rows.clear();
        }
        Ok(rows)
    }

    /// Loads the bounds and chooses the zones to read. Without bounds, all records are read.
    async fn choose(&mut self) {
        if self.skipping.is_none() {
            return;
        }
        let (options, started) = (&self.options, self.started);
        // Spend at most half the time limit on bounds, to leave the rest for reading records.
        let is_late = || {
            options.cancel.load(Ordering::Relaxed)
                || (options.time_max).is_some_and(|it| started.elapsed() >= it / 2)
        };
        let loaded = load_zones(self.session, &self.prepared, &mut self.skipping, is_late).await;
        let chosen = with_skipping(&mut self.skipping, Skipping::choose).await;
        self.choice = chosen.unwrap_or_default();
        let may_skip = match loaded {
            Ok(loaded) => {
                self.is_index_late = loaded == ZonesLoaded::Late;
                true
            }
            Err(error) => {
                self.warn(format!("bounds for skipping records are missing: {error}"));
                // Keep skipping under a scan limit, where the newest records are the most useful.
                self.options.bytes_max < u64::MAX && self.choice.bytes > 0
            }
        };
        if !may_skip {
            (self.choice, self.skipping) = (Choice::default(), None);
        }
        self.progressed = Instant::now();
    }

    fn restart(&mut self) {
        let mut run = new_run(self.session, &self.prepared, &self.input, &self.options);
        if self.keeps_rows {
            run.keep_rows();
        }
        (self.run, self.step, self.summary) = (Some(run), Step::HasRows, Summary::default());
    }

    /// Ends a pass. Returns its final `rows`, or none if it starts another pass.
    pub(super) async fn conclude(&mut self, rows: Vec<Row>) -> Vec<Row> {
        if let Some(limit @ (Limit::Time | Limit::Memory)) = self.summary.limit
            && let Some(fallback) = self.fallback.take()
        {
            if fallback.is_within(&rows) {
                let text = "the query ended before its newest records, so rows can be missing \
                            anywhere in the order; help: narrow it by time, or use a smaller LIMIT";
                self.warn(text.to_owned());
                return rows;
            }
            let shortage = self.summary.shortage;
            self.summary = fallback.summary;
            self.summary.shortage = shortage;
            self.mark_incomplete(limit, fallback.covered);
            return fallback.rows;
        }
        let verdict = match (&mut self.skipping, self.summary.limit) {
            (Some(it), None) => it.conclude(self.summary.rows, self.last_key),
            (Some(it), Some(Limit::Rows)) => it.conclude(self.summary.rows + 1, self.last_key),
            (_, Some(Limit::Bytes)) if self.options.newest.is_none() => {
                self.warn("the scan limit ended the query before its newest records".to_owned());
                return rows;
            }
            (Some(it), Some(Limit::Time | Limit::Memory)) if it.is_cut() => {
                let text = "the query ran out of time or memory, and no period is complete; help: \
                            narrow it with WHERE or a smaller LIMIT";
                self.warn(text.to_owned());
                return rows;
            }
            _ => return rows,
        };
        let is_cut = self.skipping.as_ref().is_some_and(Skipping::is_cut);
        match verdict {
            Verdict::Complete if is_cut && !self.is_sorted && self.summary.rows > 0 => {
                let text = "the rows begin after the oldest records, which exceed the scan limit";
                self.warn(text.to_owned());
            }
            Verdict::Complete => {}
            Verdict::Again => {
                let covered = self.skipping.as_ref().and_then(Skipping::covered);
                let summary = std::mem::take(&mut self.summary);
                let fallback = Fallback::new(rows, summary, covered.unwrap_or_default());
                self.fallback = Some(Box::new(fallback));
                drop(self.take_memory());
                self.choose().await;
                self.restart();
                return Vec::new();
            }
            Verdict::Limited(period) if self.is_index_late => {
                self.mark_incomplete(Limit::Time, period);
            }
            Verdict::Limited(period) => self.mark_incomplete(Limit::Bytes, period),
        }
        if self.choice.skips_bad_values {
            let text = "WHERE has skipped records that are unreadable, or have no time in the \
                        compared field; they are not in the counts";
            self.warn(text.to_owned());
        }
        rows
    }

    /// Records in the summary that `limit` excluded records, but none with a timestamp in
    /// `covered`.
    fn mark_incomplete(&mut self, limit: Limit, covered: Range<i64>) {
        let from = covered.start.max(self.options.from_ms.unwrap_or(i64::MIN));
        let to = covered.end.min(self.options.to_ms.unwrap_or(i64::MAX));
        let has_all_rows = self.summary.limit.replace(limit).is_none();
        self.summary.covered = (from < to && has_all_rows).then_some(Period { from, to });
        if self.summary.covered.is_none() {
            let text = "only some of the records were read, and no period is complete";
            self.warn(text.to_owned());
        }
    }

    fn warn(&mut self, text: String) {
        self.prepared.warnings.push(Warning::of_declaration(text));
        self.prepared.warnings.dedup();
    }
}
