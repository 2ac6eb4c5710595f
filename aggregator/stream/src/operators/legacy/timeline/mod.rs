//! The operator of a [`Flow`]: releases events in the order of their times,
//! and takes them through the joins to the job's records, pattern or windows.
//!
//! Each stage has a store whose cells have deadlines. The timeline always fires the earliest
//! deadline, and on a tie the earliest stage. So a stage decides that a record is unmatched, or
//! that an event is absent, only after it has processed everything before that time.
//!
//! **Quiet streams.** The clock fires deadlines as the watermark does, but drops no state. Records
//! that arrive later still find their partners and their partial matches.

mod join;
mod operator;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::Window;
use streamgauge_logical_plan::declaration::Within;
use streamgauge_physical_plan::events::tuple::Tuple;
use streamgauge_physical_plan::events::{Columns, Flow, Sink, split_source};

use crate::operators::operator::{Operator, Reporter};
use crate::operators::pattern::search::{Matches, Search, Setting};
use crate::operators::pattern::tuples::Waiting;
use crate::operators::window::fold::Fold;
use crate::state::queue::Queue;
use crate::state::store::{AnyStore, Store};
use crate::state::table::Table;
use join::{Partners, Side};

#[derive(Debug)]
pub(crate) struct Timeline {
    flow: Arc<Flow>,
    setting: Setting,
    /// The entry queue, then one stage per join, so a join's index equals the number of its input.
    stages: Vec<Stage>,
    /// Empty unless the flow aggregates.
    windows: Box<dyn Operator>,
    fold: Fold,
    /// A stack of tuples to process, with the next one last. Empty between reports.
    work: Vec<Work>,
    /// Pattern matches that are still to be written. Empty between reports.
    matches: Matches,
    /// The `late_at` of the last complete report.
    late_at: i64,
    /// True while the expiry at the end of a report is paused.
    is_expiring: bool,
    /// The first item of the snapshot that is being written.
    head: Option<Vec<u8>>,
    /// A reusable buffer for a join key.
    key: Vec<u8>,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a job has only a few")]
enum Stage {
    /// The entry queue, or the queue that delays a pattern until outer joins have emitted their
    /// unmatched tuples.
    Queue(Queue<Waiting>),
    Join(Store<Partners>),
    Table(Table<Setting>),
    Pattern(Store<Search>),
}

/// A tuple on its way to a stage, or to the sink after the last one.
#[derive(Debug)]
struct Work {
    stage: usize,
    side: Side,
    tuple: Tuple,
}

impl Timeline {
    pub fn new(flow: Arc<Flow>, windows: Box<dyn Operator>) -> Timeline {
        let mut stages = vec![Stage::Queue(Queue::default())];
        stages.extend(flow.joins.iter().map(|join| match join.within {
            Within::Table => {
                let kept_ms = join.delay_ms + flow.grace_ms().unwrap_or(0);
                Stage::Table(Table::new(join.is_by_record_key, kept_ms))
            }
            _ => Stage::Join(Store::default()),
        }));
        let mut setting = Setting {
            pattern: None,
            delay_ms: flow.delay_ms,
            grace_ms: flow.grace_ms().unwrap_or(0),
        };
        if let Sink::Pattern(pattern) = &flow.sink {
            setting.pattern = Some(Arc::clone(pattern));
            stages.extend((flow.delay_ms > 0).then(|| Stage::Queue(Queue::default())));
            stages.push(Stage::Pattern(Store::default()));
        }
        Timeline {
            flow,
            setting,
            stages,
            windows,
            fold: Fold::default(),
            work: Vec::new(),
            matches: Matches::default(),
            late_at: WATERMARK_MIN,
            is_expiring: false,
            head: None,
            key: Vec::new(),
        }
    }

    /// Processes everything that is due at `over_at`. Returns false if it stopped early, because
    /// the reporter was full or the state too large.
    fn advance(&mut self, over_at: i64, reporter: &mut dyn Reporter) -> bool {
        let mut steps = 0;
        loop {
            if !self.matches.write_next(&self.setting, reporter) && !self.step(over_at, reporter) {
                return true;
            }
            steps += 1;
            if reporter.is_full(steps) || !reporter.has_room(self.size()) {
                return false;
            }
        }
    }

    /// Passes a tuple to its stage, or fires a deadline. Returns false if nothing is due.
    fn step(&mut self, over_at: i64, reporter: &mut dyn Reporter) -> bool {
        let next = self.work.pop();
        let waiting = self.work.len();
        match next {
            Some(work) => match self.take(&work, reporter) {
                Ok(true) => {}
                Ok(false) => self.work.push(work),
                Err(reason) => reporter.unreadable(reason, self.flow.record_of(&work.tuple)),
            },
            None => match self.first_deadline() {
                Some((time, stage)) if time <= over_at => self.fire(stage),
                _ => return false,
            },
        }
        self.work[waiting..].reverse();
        if self.fold.is_full() {
            self.flush_rows();
        }
        true
    }

    /// The earliest deadline, with its stage.
    fn first_deadline(&self) -> Option<(i64, usize)> {
        let stages = self.stages.iter().enumerate();
        stages
            .filter_map(|(at, stage)| Some((stage.store().deadline()?, at)))
            .min()
    }

    fn fire(&mut self, at: usize) {
        let onward = |tuple| Work {
            stage: at + 1,
            side: Side::Left,
            tuple,
        };
        match &mut self.stages[at] {
            Stage::Queue(entry) if at == 0 => {
                entry.pop_tuples(|tuple| {
                    let (stage, side) = match split_source(tuple.position.partition) {
                        (0, _) => (1, Side::Left),
                        (input, _) => (input, Side::Right),
                    };
                    self.work.push(Work { stage, side, tuple });
                });
            }
            Stage::Queue(queue) => queue.pop_tuples(|tuple| self.work.push(onward(tuple))),
            Stage::Join(partners) => self.work.extend(partners.pop_alone().map(onward)),
            Stage::Pattern(searches) => {
                searches
                    .fire(|key, search| search.end_first(&self.setting, key, &mut self.matches));
            }
            Stage::Table(_) => unreachable!("stage {at} has no deadlines"),
        }
    }

    /// Passes a tuple to its stage. Returns false if the stage has not finished with it and needs
    /// it again, or an error if the tuple is unreadable.
    fn take(&mut self, work: &Work, reporter: &mut dyn Reporter) -> Result<bool, String> {
        let (flow, at, tuple) = (&*self.flow, work.stage, &work.tuple);
        let is_joined = at == flow.inputs.len();
        if is_joined
            && !flow.filter.is_empty()
            && !flow.filter.hold(&flow.columns_of(tuple).row, "where")?
        {
            return Ok(true);
        }
        let pass_on = &mut |tuple| {
            self.work.push(Work {
                stage: at + 1,
                side: Side::Left,
                tuple,
            })
        };
        match (self.stages.get_mut(at), &flow.sink) {
            (Some(Stage::Join(partners)), _) => partners.add(
                flow,
                &flow.joins[at - 1],
                work.side,
                tuple,
                &mut self.key,
                pass_on,
            )?,
            (Some(Stage::Table(table)), _) => {
                let is_found = table.look_up(flow, at, tuple, &mut self.key, pass_on)?;
                if let Some((is_found, observed)) = is_found.zip(reporter.observed()) {
                    observed.lookups += 1;
                    observed.lookup_misses += u64::from(!is_found);
                }
            }
            (Some(Stage::Queue(queue)), _) => {
                queue.push(tuple.time() + flow.delay_ms, tuple.clone())
            }
            (Some(Stage::Pattern(searches)), Sink::Pattern(pattern)) => {
                let columns = flow.columns_of(tuple);
                let key = pattern.key_of(&columns.row, |slot| columns.text(slot))?;
                let event = (&columns.row, tuple.position);
                return searches.add(&self.setting, &key, event, &mut self.matches);
            }
            _ => {
                let (columns, fold) = (flow.columns_of(tuple), &mut self.fold);
                emit(flow, tuple.position, tuple.window, &columns, fold, reporter)?
            }
        }
        Ok(true)
    }

    fn flush_rows(&mut self) {
        let late_at = self.delayed(self.late_at);
        self.fold.flush(&mut *self.windows, late_at);
    }

    /// Drops the state that only late records could need. The partial matches that expire here
    /// yield no match. See [`Store::expire_some`].
    fn forget(&mut self, late_at: i64) -> bool {
        self.stages.iter_mut().all(|stage| match stage {
            Stage::Join(partners) => partners.forget(late_at),
            Stage::Table(table) => table.forget(late_at),
            Stage::Pattern(searches) => searches.expire_some(late_at, |key, search| {
                search.end_first(&self.setting, key, &mut self.matches)
            }),
            Stage::Queue(_) => true,
        })
    }

    /// Converts a time of the job to that of its windows, which lags by the flow's result delay.
    fn delayed(&self, time: i64) -> i64 {
        time.saturating_sub(self.flow.result_delay_ms())
    }
}

/// Writes a joined tuple as a record, or folds it into its window.
#[inline]
fn emit(
    flow: &Flow,
    position: Position,
    window: Option<Window>,
    columns: &Columns<'_>,
    fold: &mut Fold,
    reporter: &mut dyn Reporter,
) -> Result<(), String> {
    match &flow.sink {
        Sink::Records(selection) => {
            reporter.write_result_of(position, selection.write(columns, position.event_time)?);
            Ok(())
        }
        Sink::Windows(grouping) => {
            let time = window.map_or(position.event_time, |window| window.max_timestamp());
            fold.add(grouping, time, position, &columns.row)
        }
        Sink::Pattern(_) => unreachable!("a pattern is the last stage"),
    }
}

impl Stage {
    fn store(&self) -> &dyn AnyStore<Setting> {
        match self {
            Stage::Queue(store) => store,
            Stage::Join(store) => store,
            Stage::Table(table) => table,
            Stage::Pattern(store) => store,
        }
    }

    fn store_mut(&mut self) -> &mut dyn AnyStore<Setting> {
        match self {
            Stage::Queue(store) => store,
            Stage::Join(store) => store,
            Stage::Table(table) => table,
            Stage::Pattern(store) => store,
        }
    }
}
