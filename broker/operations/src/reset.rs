//! Decides how a job recomputes its results. It may not lose, falsify or repeat any unless it is
//! forced to.

use streamgauge_client::{Client, ClientError};
use streamgauge_engine::declaration::Declaration;
use streamgauge_engine::plan::Plan;
use streamgauge_engine::version::{Position, Reset};
use streamgauge_jobs::status::JobState;
use streamgauge_process::clock;

use crate::shortfall::{Retained, Shortfall};
use crate::sources::Sources;

/// Parses a position, or a duration that means so long ago.
pub fn position(text: &str) -> Result<Position, String> {
    text.parse().or_else(|reason| {
        let ago = humantime::parse_duration(text).map_err(|_| reason)?;
        let ago_ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        Ok(Position::Time(
            clock::now_ms().saturating_sub(ago_ms).max(0),
        ))
    })
}

/// What a job writes, in the order of how much a reset must delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Results {
    /// Each whole window is replaced.
    Windows,
    /// Single rows, which only a reset from the earliest record replaces.
    Rows,
    /// Any reset replaces all rows.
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

/// What is known of a running job and its next declaration.
#[derive(Debug)]
pub struct Recomputation {
    /// Of the running declaration and of the next.
    results: [Results; 2],
    retained: Retained,
    is_adopted: bool,
    /// True if the running job writes a result only once the watermark has passed its time.
    waits: bool,
}

impl Recomputation {
    pub async fn of(
        client: &mut Client,
        old: &Declaration,
        new: &Declaration,
        is_adopted: bool,
    ) -> Result<Recomputation, ClientError> {
        let sources = Sources::look_up(client, &[old.clone(), new.clone()]).await;
        let plans = [old, new].map(|job| {
            sources
                .as_new(job)
                .and_then(|it| sources.plan_as_declared(&it))
        });
        // The broker refuses a declaration with mistakes.
        let results =
            (plans.each_ref()).map(|it| it.as_ref().map_or(Results::Windows, Results::of));
        Ok(Recomputation {
            results,
            retained: Retained::of(client, old, new).await?,
            is_adopted,
            waits: plans[0].as_ref().is_ok_and(Plan::waits_for_event_time),
        })
    }

    fn kind(&self) -> Results {
        self.results[0].max(self.results[1])
    }

    /// Why a reset from there would lose, falsify or repeat results.
    pub fn harm(&self, from: &Position) -> Option<String> {
        let (kind, retained) = (self.kind(), &self.retained);
        let cause = match &retained.shortfall {
            _ if *from == Position::Latest => return None,
            // The earlier windows keep their results, but an open one has none yet.
            Some(it)
                if kind == Results::Windows
                    && it.spares_later_windows()
                    && retained.has_results =>
            {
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

    /// True if the job cannot go on without a reset.
    pub fn has_failed(&self) -> bool {
        self.is_in(JobState::Failed)
    }

    /// Why nobody may assume that a reset does no harm, unless they ask for one.
    pub fn doubt(&self) -> Option<String> {
        let cause = "the job is paused, so its sources may have changed, and alerts in its backlog \
                     would not be notified; resume it first";
        (self.retained.has_results && self.is_in(JobState::Paused)).then(|| cause.to_owned())
    }

    fn is_in(&self, state: JobState) -> bool {
        self.retained
            .status
            .as_ref()
            .is_some_and(|it| it.state == state)
    }

    /// The event time up to which the running job has written its results, if that is known.
    fn written_to_ms(&self) -> Option<i64> {
        let status = self
            .retained
            .status
            .as_ref()
            .filter(|_| self.is_in(JobState::Running))?;
        let written_to_ms = match self.waits {
            _ if self.kind() == Results::Table => return None,
            true => status.merges.values().map(|it| it.reported_to_ms).min()?,
            false => clock::now_ms().saturating_sub(status.progress.as_ref()?.delay_ms),
        };
        (written_to_ms > 0).then_some(written_to_ms)
    }

    fn deletes_rows(&self, from: &Position) -> bool {
        // The source of a failed job may have other records than those behind the rows.
        let may_replace = !self.is_adopted && !self.has_failed();
        self.kind() == Results::Table
            || self.kind() == Results::Rows && *from == Position::Earliest && may_replace
    }

    /// True if nothing downstream can count a result twice. A new job takes partial windows too.
    pub fn is_like_new_job(&self) -> bool {
        !self.retained.has_written && self.retained.shortfall.is_none() && !self.is_adopted
    }

    pub fn reset(&self, from: &Position, is_forced: bool) -> Reset {
        Reset {
            from: from.clone(),
            is_forced,
            written_to_ms: self.written_to_ms(),
            replaces_rows: self.results.contains(&Results::Rows) && self.deletes_rows(from),
        }
    }

    /// Says what the reset does.
    pub fn describe(&self, from: &Position) -> String {
        let kept = match &self.retained.shortfall {
            Some(it @ Shortfall::Deleted(_)) => {
                format!("; {it}, so their windows keep their results")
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
            Results::Rows if self.deletes_rows(from) => format!(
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
