//! Decides how a job recomputes its results. Unless forced, a reset must not lose, falsify or
//! repeat any result.

use streamgauge_catalog::version::{Position, Reset};
use streamgauge_client::{Client, ClientError};
use streamgauge_jobs::status::JobState;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock;

use crate::shortfall::{Retained, Shortfall};
use crate::topics::newest_timestamp;

/// Parses a position, or a duration that counts back from the current time.
pub fn position(text: &str) -> Result<Position, String> {
    text.parse().or_else(|reason| {
        let ago = humantime::parse_duration(text).map_err(|_| reason)?;
        let ago_ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        Ok(Position::Time(
            clock::now_ms().saturating_sub(ago_ms).max(0),
        ))
    })
}

/// The kinds of results. A change between two kinds counts as the one that is listed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Results {
    /// Window results. A reset replaces each window as a whole.
    Windows,
    /// Single rows, which only a reset from the earliest record replaces.
    Rows,
    /// A table, whose rows any reset replaces entirely.
    Table,
}

impl Results {
    fn of(plan: &Plan) -> Results {
        match plan.writes_records() {
            _ if plan.maintains_table() => Results::Table,
            true => Results::Rows,
            false => Results::Windows,
        }
    }
}

/// The facts about a running job and its next declaration that decide the effect of a reset.
#[derive(Debug)]
pub struct Recomputation {
    /// The result kinds of the running declaration and of the next.
    results: [Results; 2],
    retained: Retained,
    is_adopted: bool,
    /// See [`Reset::written_to_ms`].
    written_to_ms: Option<i64>,
    /// True if the job failed because its only source was recreated with other records.
    has_new_source: bool,
}

impl Recomputation {
    pub async fn of(
        client: &mut Client,
        old: &Declaration,
        new: &Declaration,
        is_adopted: bool,
    ) -> Result<Recomputation, ClientError> {
        let retained = Retained::of(client, old, new).await?;
        // A declaration with errors has no plan. Any kind will do, since the broker rejects it.
        let plans = retained.plans.each_ref();
        let results = plans.map(|it| it.as_ref().map_or(Results::Windows, Results::of));
        let written_to_ms = match written_to_ms(&retained) {
            _ if results.contains(&Results::Table) => None,
            // For a paused job, also check the topic's newest timestamp: progress is sampled only
            // periodically, and is lost when its broker restarts.
            known if retained.is_in(JobState::Paused) && (known.is_none() || !waits(&retained)) => {
                let now_ms = clock::now_ms();
                let newest_ms = newest_timestamp(client, &old.topic, now_ms).await?;
                // Ignore a future timestamp, which does not show how far the results are written.
                known.max(Some(if newest_ms < now_ms { newest_ms } else { 0 }))
            }
            known => known,
        };
        let has_new_source = retained.is_in(JobState::Failed)
            && old.sources().count() == 1
            && matches!(retained.shortfall, Some(Shortfall::Former(_)))
            && (retained.status.as_ref()).is_some_and(|it| it.has_read_former_source);
        Ok(Recomputation {
            results,
            retained,
            is_adopted,
            written_to_ms,
            has_new_source,
        })
    }

    fn kind(&self) -> Results {
        self.results[0].max(self.results[1])
    }

    pub fn shortfall(&self) -> Option<&Shortfall> {
        self.retained.shortfall.as_ref()
    }

    /// Explains how a reset to `from` would lose, falsify or repeat results. `None` if it is safe.
    pub fn harm(&self, from: &Position) -> Option<String> {
        let (kind, retained) = (self.kind(), &self.retained);
        let cause = match &retained.shortfall {
            _ if *from == Position::Latest => return None,
            // Safe if results exist: earlier windows keep theirs, but an open one has none to keep.
            Some(it) if kind == Results::Windows && it.spares_windows() && retained.has_results => {
                return None;
            }
            Some(shortfall) => shortfall.to_string(),
            None if kind == Results::Windows || !retained.has_results => return None,
            None if self.is_adopted => "the topic has records of other producers".to_owned(),
            None if *from == Position::Earliest => return None,
            None => format!("it skips the records before {from}"),
        };
        let effect = match self.deletes_rows(from) || kind == Results::Windows {
            true => "lose or falsify results",
            false => "write rows a second time",
        };
        Some(format!("a recomputation would {effect}, because {cause}"))
    }

    /// True if a requested reset is the only way to recover a failed job, and so is allowed despite
    /// its harm. It must not repeat or delete single rows.
    pub fn is_remedy(&self) -> bool {
        self.retained.is_in(JobState::Failed)
            && (self.kind() != Results::Rows || self.has_new_source)
    }

    fn deletes_rows(&self, from: &Position) -> bool {
        let is_whole = *from == Position::Earliest || !self.retained.has_written;
        self.kind() == Results::Table
            || self.kind() == Results::Rows
                && is_whole
                && *from != Position::Latest
                && !self.is_adopted
    }

    /// True if the rows from a recreated source are appended after those from the former one.
    fn appends(&self, is_forced: bool) -> bool {
        self.has_new_source && self.kind() == Results::Rows && !is_forced
    }

    /// True if no result can be lost, or counted twice downstream.
    pub fn is_like_new_job(&self) -> bool {
        !self.retained.has_written && self.retained.shortfall.is_none() && !self.is_adopted
    }

    /// True if a reset should also compute partial windows, as a new job does.
    pub fn takes_partial_windows(&self) -> bool {
        self.kind() == Results::Windows && self.is_like_new_job()
    }

    pub fn reset(&self, from: &Position, is_forced: bool) -> Reset {
        let appends = self.appends(is_forced);
        Reset {
            from: from.clone(),
            is_forced: is_forced || appends,
            written_to_ms: self.written_to_ms,
            replaces_rows: self.results.contains(&Results::Rows)
                && self.deletes_rows(from)
                && !appends,
        }
    }

    /// Describes the effect of the reset for the user.
    pub fn describe(&self, from: &Position, is_forced: bool) -> String {
        let kept = match &self.retained.shortfall {
            Some(it) if it.spares_windows() && !is_forced => {
                format!("; {it}, so the windows of those records keep their results")
            }
            Some(it) => format!("; {it}, so only the results before its first record stay"),
            None => String::new(),
        };
        match self.kind() {
            Results::Table if *from == Position::Latest => {
                "the job deletes all rows, and begins without state".to_owned()
            }
            _ if *from == Position::Latest => "the job skips to the end of its sources".to_owned(),
            Results::Table => {
                format!("recomputing from {from}; the new rows replace all earlier ones")
            }
            Results::Rows if self.deletes_rows(from) && !self.appends(is_forced) => format!(
                "recomputing from {from}; the earlier rows are deleted, and consumers receive the new ones"
            ),
            Results::Rows => {
                format!("recomputing from {from}; the earlier rows stay beside the new ones")
            }
            Results::Windows => format!(
                "recomputing from {from}; consumers receive results again, and may receive tombstones{kept}"
            ),
        }
    }
}

/// The event time up to which a running or paused job has written results, if its status shows it.
fn written_to_ms(retained: &Retained) -> Option<i64> {
    let is_running = retained.is_in(JobState::Running);
    let status = retained.status.as_ref();
    let status = status.filter(|_| is_running || retained.is_in(JobState::Paused))?;
    let written_to_ms = match waits(retained) {
        true => status.merges.values().map(|it| it.reported_to_ms).min()?,
        false => {
            // This works for a paused job too, since its delay grows with the clock.
            let delay_ms = status.progress.as_ref()?.delay_ms;
            clock::now_ms().saturating_sub((is_running || delay_ms > 0).then_some(delay_ms)?)
        }
    };
    (written_to_ms > 0).then_some(written_to_ms)
}

/// True if the running job writes a result only once the watermark has passed its time.
fn waits(retained: &Retained) -> bool {
    let [old, _] = &retained.plans;
    old.as_ref().is_some_and(Plan::waits_for_event_time)
}
