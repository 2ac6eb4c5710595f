//! Runs ad hoc SQL queries. The aggregator's [`Run`] decides what to read and computes the rows;
//! this module fetches its records concurrently, and enforces the limits.
//!
//! A query ends at the offsets that were stable when it began, and reads only committed records.

pub mod inspect;

pub mod letter_case;
pub mod preview;

mod passes;

mod bounds;
mod fetch;

mod binding;
mod prepare;

mod detect;
mod lookup;

pub mod records;
mod session;
mod summary;

mod local;
mod spill;
mod threads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use streamgauge_batch::adhoc::skipping::{Choice, LastKey, Skipping};
use streamgauge_batch::adhoc::{
    AdHoc, JobSources, PartitionScan, Row, Run, RunOptions, Step, Watermarks,
};
use streamgauge_client::ClientError;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::memory::{BUDGET, Reservation};

use crate::error::{OperationError, blocking};
use fetch::{Round, fetch};
pub use local::LocalTable;
use passes::Fallback;
use prepare::Prepared;
use records::RecordTable;
use session::FETCH_BYTES_MAX;
pub use session::Session;
pub use summary::{Limit, Summary};

const FETCH_WAIT: Duration = Duration::from_millis(250);
/// Extra time after a query's time limit, to compute rows from the records already read.
const FINISH_TIME_MAX: Duration = Duration::from_secs(5);
/// A query fails if the brokers return none of its records for this long.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct QueryOptions {
    /// Bounds on record timestamps. The end is exclusive.
    pub from_ms: Option<i64>,
    pub to_ms: Option<i64>,
    /// The format of all sources, as in a declaration. `None` detects it.
    pub format: Option<String>,
    pub job_sources: JobSources,
    /// If set, the statement reads this table instead of topics.
    pub records: Option<RecordTable>,
    pub watermarks: Watermarks,
    /// The derived topic, if the statement is to run as that job would.
    pub job: Option<String>,
    /// If set, the query reads only about this many of each topic's newest records.
    pub newest: Option<i64>,
    pub bytes_max: u64,
    pub time_max: Option<Duration>,
    pub rows_max: usize,
    pub memory_bytes_max: usize,
    /// Setting this ends the query without further rows.
    pub cancel: Arc<AtomicBool>,
}

impl Default for QueryOptions {
    fn default() -> QueryOptions {
        QueryOptions {
            from_ms: None,
            to_ms: None,
            format: None,
            job_sources: JobSources::default(),
            records: None,
            watermarks: Watermarks::Held,
            job: None,
            newest: None,
            bytes_max: u64::MAX,
            time_max: None,
            rows_max: usize::MAX,
            memory_bytes_max: 64 << 20,
            cancel: Arc::default(),
        }
    }
}

impl QueryOptions {
    fn check(&self) -> Result<(), &'static str> {
        if self
            .from_ms
            .zip(self.to_ms)
            .is_some_and(|(from, to)| from >= to)
        {
            return Err("the period is empty: its start must be before its end");
        }
        match self
            .format
            .as_ref()
            .is_some_and(|it| it.contains(['\n', '\r']))
        {
            true => Err("the format must be one line, such as logfmt or {csv: [id, shop]}"),
            false => Ok(()),
        }
    }
}

/// A running query. Do not use it again after an error.
///
/// The large parts and futures are boxed: unoptimised callers copy them on a worker's stack.
pub struct Query<'s> {
    session: &'s mut Session,
    options: QueryOptions,
    prepared: Prepared,
    /// The plan and the scans from which each pass creates its `Run`.
    input: Box<(Plan, Vec<PartitionScan>)>,
    has_begun: bool,
    /// The state of zone skipping. `None` if the query reads all its offsets.
    skipping: Option<Skipping>,
    choice: Choice,
    is_index_late: bool,
    last_key: LastKey,
    fallback: Option<Box<Fallback>>,
    /// See [`Run::keep_rows`].
    keeps_rows: bool,
    plan: Arc<Plan>,
    columns: Option<Vec<String>>,
    is_sorted: bool,
    /// The current pass. `None` once the query has ended.
    run: Option<Box<Run>>,
    /// The latest step that `run` returned, which says what it needs next.
    step: Step,
    started: Instant,
    progressed: Instant,
    summary: Summary,
    /// Once the query has ended: the memory reservation for the collected rows.
    memory: Reservation,
}

impl<'s> Query<'s> {
    pub async fn start(
        session: &'s mut Session,
        sql: &str,
        options: QueryOptions,
    ) -> Result<Query<'s>, OperationError> {
        let started = Instant::now();
        options
            .check()
            .map_err(|reason| OperationError::Refused(reason.to_owned()))?;
        let (prepared, plan, scans) = Prepared::new(session, sql, &options).await?;
        let input = Box::new((plan, scans));
        let run = new_run(session, &prepared, &input, &options);
        if run.cuts_changes() {
            let reason =
                "the rows of this query change while it follows, so LIMIT and OFFSET need ORDER BY";
            return Err(OperationError::Refused(reason.to_owned()));
        }
        Ok(Query {
            session,
            options,
            prepared,
            input,
            has_begun: false,
            skipping: None,
            choice: Choice::default(),
            is_index_late: false,
            last_key: LastKey::default(),
            fallback: None,
            keeps_rows: false,
            plan: Arc::clone(run.plan()),
            columns: run.columns(),
            is_sorted: run.is_sorted(),
            run: Some(run),
            step: Step::HasRows,
            started,
            progressed: Instant::now(),
            summary: Summary::default(),
            memory: BUDGET.nothing(),
        })
    }

    pub fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    pub fn statement(&self) -> &AdHoc {
        &self.prepared.statement
    }

    /// Sentences on the detected formats, and on what a job needs to read them.
    pub fn notes(&self) -> Vec<String> {
        let detected = self.prepared.detected.iter();
        detected.flat_map(|it| it.notes()).collect()
    }

    /// The names of the result columns. `None` if they depend on the records.
    pub fn columns(&self) -> Option<&[String]> {
        self.columns.as_deref()
    }

    /// True with ORDER BY. While the query follows its topics, new rows then replace all others.
    pub fn is_sorted(&self) -> bool {
        self.is_sorted
    }

    /// The number of stored offsets that are left to read. `None` once all are read.
    pub fn left(&self) -> Option<i64> {
        self.run.as_ref()?.left()
    }

    /// Advances the query and returns any new rows. `None` once the query has ended.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, OperationError> {
        if self.run.is_none() {
            return Ok(None);
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            return Box::pin(self.begin()).await.map(Some);
        }
        let rows = Box::pin(self.advance()).await?;
        Ok(Some(match self.run {
            Some(_) => rows,
            None => Box::pin(self.conclude(rows)).await,
        }))
    }

    /// Supplies the records or schema that the run needs, then runs it while prefetching more.
    async fn advance(&mut self) -> Result<Vec<Row>, OperationError> {
        let Some(mut run) = self.run.take() else {
            return Ok(Vec::new());
        };
        let (bytes, is_first) = (self.fetch_bytes(), self.summary.bytes == 0);
        match &self.step {
            Step::NeedsRecords if self.bytes_left() == 0 => self.summary.limit = Some(Limit::Bytes),
            Step::NeedsRecords => {
                let wanted = run.wanted(bytes);
                let round =
                    fetch(self.session, &self.prepared, &self.choice, wanted, bytes).await?;
                self.deliver(round, &mut run);
                if run.left().is_some() && self.progressed.elapsed() > STALL_TIME_MAX {
                    return Err(stalled());
                }
            }
            Step::NeedsSchema { id, source, batch } => {
                let partition = self.prepared.partition_of(*source)?;
                self.session
                    .fetch_schema(partition, batch, *id, &self.plan.schemas)
                    .await?;
            }
            _ => {}
        }
        let (options, started) = (self.options.clone(), self.started);
        // Extend the time limit of a sample with no row yet, or its topic would look empty.
        let is_sample =
            options.newest.is_some() && options.records.is_none() && self.plan.inputs().len() == 1;
        let extension = match is_sample && self.summary.rows == 0 && self.summary.bytes > 0 {
            true => STALL_TIME_MAX,
            false => Duration::ZERO,
        };
        // Do not prefetch after the first fetch, which often suffices, or at the end of the log,
        // where waiting for new records would delay the rows.
        let ahead = match is_first || run.left().is_none() || self.bytes_left() == 0 {
            true => Vec::new(),
            false => run.wanted(2 * bytes),
        };
        let fetching = async {
            match ahead.is_empty() {
                true => Ok(Round::default()),
                false => fetch(self.session, &self.prepared, &self.choice, ahead, bytes).await,
            }
        };
        let mut summary = std::mem::take(&mut self.summary);
        let working = blocking(move || {
            let is_past = |grace: Duration| {
                let is_late = options
                    .time_max
                    .is_some_and(|it| started.elapsed() >= it + extension + grace);
                is_late || options.cancel.load(Ordering::Relaxed)
            };
            let step = match summary.limit {
                Some(_) => Step::Done,
                None => run
                    .work(now_ms(), &|| is_past(Duration::ZERO))
                    .map_err(|reason| failure(&run, reason))?,
            };
            let is_over = matches!(step, Step::Done | Step::MemoryFull | Step::Stopped);
            let mut rows = Vec::new();
            if options.cancel.load(Ordering::Relaxed) {
                summary.limit = Some(Limit::Cancelled);
            } else {
                if is_over {
                    let last = run.finish(now_ms(), &|| is_past(FINISH_TIME_MAX));
                    let last = last.map_err(|reason| failure(&run, reason))?;
                    summary.limit = summary.limit.or(Limit::of(&step)).or(Limit::of(&last));
                }
                summary.shortage = run.shortage();
                if let Some(busy) = summary.shortage.filter(|it| it.is_temporary()) {
                    return Err(ClientError::of_shortage("the query", busy).into());
                }
                rows = run.take_rows();
            }
            let room = options.rows_max - summary.rows;
            if rows.len() > room {
                rows.truncate(room);
                summary.limit.get_or_insert(Limit::Rows);
            }
            summary.rows += rows.len();
            let is_over = is_over || summary.limit.is_some();
            if !is_over {
                return Ok((Some(run), step, summary, None, rows));
            }
            summary.take_counts(&run);
            let remains = (LastKey::of(&run), run.into_memory());
            Ok((None, step, summary, Some(remains), rows))
        });
        let (worked, fetched) = tokio::join!(working, fetching);
        let (mut run, remains, rows);
        (run, self.step, self.summary, remains, rows) = worked?;
        if let Some(remains) = remains {
            (self.last_key, self.memory) = remains;
        }
        if let Some(run) = &mut run {
            self.deliver(fetched?, run);
        }
        self.run = run;
        Ok(rows)
    }

    /// The bytes left of the scan limit. The chosen zones are excluded, since they already fit in
    /// it.
    fn bytes_left(&self) -> u64 {
        let bytes_max = self.options.bytes_max.saturating_add(self.choice.bytes);
        bytes_max.saturating_sub(self.summary.bytes)
    }

    /// The size of a partition's next fetch, which grows with what the query has read.
    fn fetch_bytes(&self) -> usize {
        let share = FETCH_BYTES_MAX / self.prepared.partitions.len().max(1);
        let grown = self.summary.bytes.min(self.bytes_left()) / 4;
        (share as u64).clamp(16 << 10, grown.max(1 << 20)) as usize
    }

    fn deliver(&mut self, round: Round, run: &mut Run) {
        self.summary.bytes += round.bytes;
        self.summary.has_lost_records |= round.has_lost_records;
        // Drop deliveries that the run no longer wants: it may have left a partition during the
        // fetch.
        let wanted = BTreeMap::from_iter(run.wanted(usize::MAX));
        for it in round.deliveries {
            if wanted.get(&it.source) == Some(&it.offsets.start) {
                run.push(it.source, it.batches, it.offsets.end);
                self.progressed = Instant::now();
                if self.step == Step::NeedsRecords {
                    self.step = Step::HasRows;
                }
            }
        }
    }

    /// Reads to the end. The rows count against the memory limit.
    pub async fn collect(&mut self) -> Result<Vec<Row>, OperationError> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        self.keeps_rows = true;
        self.run.iter_mut().for_each(|run| run.keep_rows());
        while let Some(rows) = self.next().await? {
            for row in rows {
                bytes += row.json.len();
                let is_first_sample = all.is_empty() && self.options.newest.is_some();
                if bytes > self.options.memory_bytes_max && !is_first_sample {
                    self.summary.limit = Some(Limit::Memory);
                    break;
                }
                all.push(row);
            }
        }
        self.summary.rows = all.len();
        Ok(all)
    }

    /// Takes the memory reservation for the rows of [`Query::collect`] and one copy of them, for a
    /// caller that keeps them longer than the query.
    pub fn take_memory(&mut self) -> Reservation {
        std::mem::replace(&mut self.memory, BUDGET.nothing())
    }

    /// Returns the query's summary. Call this after the query has ended.
    pub fn summary(&self) -> Summary {
        let mut summary = self.summary.clone();
        summary.conclude(self.started.elapsed());
        summary
            .warnings
            .extend(self.prepared.warnings.iter().cloned());
        summary
    }
}

fn new_run(
    session: &Session,
    prepared: &Prepared,
    input: &(Plan, Vec<PartitionScan>),
    options: &QueryOptions,
) -> Box<Run> {
    let run_options = RunOptions {
        watermarks: options.watermarks,
        // Request one extra row, to detect that the result exceeds the limit.
        rows_max: options.rows_max.saturating_add(1),
        memory_bytes_max: options.memory_bytes_max,
    };
    let (plan, scans) = input.clone();
    let mut run = Run::new(&prepared.statement, plan, scans, run_options, now_ms());
    session.equip(&mut run);
    Box::new(run)
}

fn stalled() -> OperationError {
    let reason = "the brokers have returned no records for a minute; help: check their state";
    OperationError::Refused(reason.to_owned())
}

fn failure(run: &Run, reason: String) -> OperationError {
    match run.shortage() {
        Some(shortage) => ClientError::of_shortage("the query", shortage).into(),
        None => OperationError::Refused(reason),
    }
}
