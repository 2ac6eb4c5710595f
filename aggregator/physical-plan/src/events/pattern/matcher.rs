//! Matches a pattern against the events of one key, which arrive in event time order.
//!
//! Each event may start a *run*, a partial match. Each later event is tested against the steps that
//! may come next in the run. The rules are those of Flink's automaton:
//!
//! - A `not` step holds from the first event of the step before. An event that fits it ends the
//!   run, unless the same event completes the match.
//! - A greedy repetition takes every event that it can, and never gives one back. At a reluctant or
//!   optional step the run forks, and the branch that is complete first counts.
//! - A match waits for the runs that began before it, because these have precedence.
//!
//! A run that already matches, but could still grow or be ended by a `not` step, is decided when it
//! times out. In a strict pattern, it stops growing at the first event that does not match.

use std::collections::VecDeque;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_common::fault::Fault;
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::Row;
use streamgauge_logical_plan::declaration::{AfterMatch, STEPS_MAX};

use super::Pattern;
use super::registers::{Event, Registers};

/// One event may extend thousands of runs. Processing pauses each time the runs have grown by this
/// many bytes, so that the caller can check the job's state limit.
const PORTION_BYTES: Knob<usize> = Knob {
    production: 1 << 20,
    test: 100,
};

/// For [`Matcher::number_from`]: the bits that number the events within one millisecond, and the
/// milliseconds from the year 0 to the Unix epoch.
const EVENT_BITS: u32 = 15;
const YEAR_0_MS: i64 = 62_167_219_200_000;

/// The partial matches (runs) of one key.
#[derive(Debug, Default)]
pub struct Matcher {
    /// The partial matches, ordered by first event and then by preference.
    runs: VecDeque<Run>,
    /// The number of the latest event, counted from 1.
    events: u64,
    latest_ms: i64,
    /// Set when runs are dropped at the limit, and cleared once at most half the limit is in use.
    is_overfull: bool,
    /// Set while an event is partly processed. A flush may happen then, but not a snapshot.
    interrupted: Option<Box<Interrupted>>,
}

#[derive(Debug)]
struct Interrupted {
    /// The number of runs at the front of the queue that have not processed the event yet.
    runs_left: usize,
    failure: Option<String>,
}

#[derive(Clone, Debug)]
struct Run {
    /// The number of the run's first event.
    first: u64,
    /// The number of the first event at which the next match may start, if this run matches.
    resume: u64,
    step: usize,
    /// The number of events that `step` has matched.
    count: u32,
    phase: Phase,
    registers: Registers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// The run accepts no more events, but a `not` step can still end it.
    Closed,
    Matched,
}

/// A completed match.
#[derive(Debug)]
pub struct Found {
    /// The event time at which the match became certain.
    pub time: i64,
    /// The number of the match's first event, unique among the matches of a key.
    first: u64,
    pub registers: Registers,
}

impl Found {
    /// Identifies the first event by its time and its index within that millisecond. Requires
    /// numbering by [`Matcher::number_from`].
    pub fn first_event(&self) -> String {
        let time = (self.first >> EVENT_BITS) as i64 - YEAR_0_MS;
        format!("{time}-{}", self.first % (1 << EVENT_BITS))
    }

    /// True if an aggregate of the match is NULL because it has too many values.
    #[inline]
    pub fn has_overflowed(&self) -> bool {
        self.registers.has_overflowed()
    }

    pub fn last_event(&self) -> Position {
        self.registers.last
    }
}

/// An event that is being tested against the runs.
struct Offer<'o> {
    pattern: &'o Pattern,
    event: Event<'o>,
    number: u64,
    /// The event's original time, which may be earlier than the time in its position.
    time: i64,
    /// Cached condition results, for steps whose condition reads only the event.
    known: [Option<bool>; STEPS_MAX],
    failure: Option<String>,
    /// The approximate growth of the runs during this call of `Matcher::add`.
    grown_bytes: usize,
}

impl Matcher {
    /// Derives the numbers of the next events from `time`, so that events at other times do not
    /// affect them. Events before the year 0 continue the current numbering.
    #[inline]
    pub fn number_from(&mut self, time: i64) {
        let since_ms = time
            .saturating_add(YEAR_0_MS)
            .clamp(0, (1 << 48) + (1 << 47));
        self.events = self.events.max(since_ms.unsigned_abs() << EVENT_BITS);
    }

    /// Processes the next event, and appends completed matches to `found`. Returns false if it must
    /// be called again with the same event. An error means that the event could not be applied to
    /// every run.
    pub fn add(
        &mut self,
        pattern: &Pattern,
        row: &Row<'_>,
        mut position: Position,
        found: &mut Vec<Found>,
    ) -> Result<bool, String> {
        let time = position.event_time;
        let Interrupted { runs_left, failure } = match self.interrupted.take() {
            Some(interrupted) => *interrupted,
            None => self.begin(pattern, time, found),
        };
        position.event_time = self.latest_ms;
        let number = self.events;
        let mut offer = Offer {
            pattern,
            event: Event { row, position },
            number,
            time,
            known: [None; STEPS_MAX],
            failure,
            grown_bytes: 0,
        };
        for runs_left in (1..=runs_left).rev() {
            if offer.grown_bytes >= PORTION_BYTES.get() {
                let failure = offer.failure;
                self.interrupted = Some(Box::new(Interrupted { runs_left, failure }));
                return Ok(false);
            }
            if let Some(run) = self.runs.pop_front() {
                offer.make(run, &mut self.runs);
            }
        }
        let registers = Registers::new(&pattern.registers, position);
        let new = Run {
            first: number,
            resume: number + 1,
            step: 0,
            count: 0,
            phase: Phase::Open,
            registers,
        };
        offer.make(new, &mut self.runs);
        self.drop_other_branches();
        self.report(self.latest_ms, found);
        let bounded = self.bound(pattern.partial_matches_max);
        offer.failure.map_or(bounded, Err).map(|()| true)
    }

    /// Starts a new event at `time`, after resolving the runs that time out before it.
    fn begin(&mut self, pattern: &Pattern, time: i64, found: &mut Vec<Found>) -> Interrupted {
        self.latest_ms = match self.runs.is_empty() {
            true => time,
            // Never move back: an earlier event may follow those an idle timeout has released.
            false => time.max(self.latest_ms),
        };
        self.advance(pattern, self.latest_ms - 1, found);
        self.events += 1;
        Interrupted {
            runs_left: self.runs.len(),
            failure: None,
        }
    }

    /// Completes or drops the runs that have timed out, once all events up to `time` have arrived.
    pub fn advance(&mut self, pattern: &Pattern, time: i64, found: &mut Vec<Found>) {
        while let Some(end) = self.first_end(pattern).filter(|end| *end <= time)
            && let Some(run) = self.runs.front_mut()
        {
            match run.suffices(pattern) {
                true => run.phase = Phase::Matched,
                false => _ = self.runs.pop_front(),
            }
            self.report(end + 1, found);
        }
    }

    /// The last event time at which the oldest run can accept an event.
    #[inline]
    pub fn first_end(&self, pattern: &Pattern) -> Option<i64> {
        Some(self.runs.front()?.registers.start_ms + pattern.within_ms? - 1)
    }

    /// True if some run already has enough events to match.
    #[inline]
    pub fn expects_match(&self, pattern: &Pattern) -> bool {
        self.runs.iter().any(|run| run.suffices(pattern))
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Approximate memory use, based on length since capacity differs after decoding.
    #[inline]
    pub fn bytes(&self) -> usize {
        let registers = self.runs.iter().map(|run| run.registers.bytes());
        self.runs.len().next_power_of_two().max(4) * size_of::<Run>() + registers.sum::<usize>()
    }

    /// Drops the unfinished runs that have the same first event as a matched run.
    fn drop_other_branches(&mut self) {
        let matched = self.runs.iter().filter(|run| run.phase == Phase::Matched);
        let matched: SmallVec<u64, 4> = matched.map(|run| run.first).collect();
        if !matched.is_empty() {
            self.runs.retain(|run| {
                run.phase == Phase::Matched || matched.binary_search(&run.first).is_err()
            });
        }
    }

    /// Moves to `found` the matches that no earlier run can displace.
    fn report(&mut self, time: i64, found: &mut Vec<Found>) {
        while let Some(run) = self.runs.pop_front_if(|run| run.phase == Phase::Matched) {
            let skipped = self.runs.partition_point(|other| other.first < run.resume);
            self.runs.drain(..skipped);
            found.push(Found {
                time,
                first: run.first,
                registers: run.registers,
            });
        }
        if self.runs.capacity() > 4 * self.runs.len().max(4) {
            self.runs.shrink_to(2 * self.runs.len());
        }
    }

    /// Drops the newest runs beyond `runs_max`. Returns an error only at the start of an overflow.
    fn bound(&mut self, runs_max: usize) -> Result<(), String> {
        if self.runs.len() <= runs_max {
            self.is_overfull &= self.runs.len() > runs_max / 2;
            return Ok(());
        }
        self.runs.truncate(runs_max);
        match std::mem::replace(&mut self.is_overfull, true) {
            true => Ok(()),
            false => Err(Fault::TooManyMatches.text().to_owned()),
        }
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.events);
        put_signed(out, self.latest_ms);
        put_bool(out, self.is_overfull);
        put_unsigned(out, self.runs.len() as u64);
        for run in &self.runs {
            for number in [
                run.first,
                run.resume,
                run.step as u64,
                run.count.into(),
                run.phase as u64,
            ] {
                put_unsigned(out, number);
            }
            run.registers.encode(out);
        }
        // This trailer is optional, so a matcher must be the last item in its buffer.
        if let Some(Interrupted { runs_left, failure }) = self.interrupted.as_deref() {
            put_unsigned(out, *runs_left as u64);
            put_optional_bytes(out, failure.as_deref().map(str::as_bytes));
        }
    }

    pub fn decode(pattern: &Pattern, reader: &mut Reader<'_>) -> Result<Matcher, CodecError> {
        let mut matcher = Matcher {
            events: reader.unsigned()?,
            latest_ms: reader.signed()?,
            is_overfull: reader.bool()?,
            ..Matcher::default()
        };
        for _ in 0..reader.count()? {
            matcher.runs.push_back(Run {
                first: reader.unsigned()?,
                resume: reader.unsigned()?,
                step: reader.unsigned32()? as usize,
                count: reader.unsigned32()?,
                phase: match reader.unsigned()? {
                    0 => Phase::Open,
                    1 => Phase::Closed,
                    2 => Phase::Matched,
                    other => return Err(reader.unknown(other)),
                },
                registers: Registers::decode(&pattern.registers, reader)?,
            });
        }
        if !reader.is_empty() {
            let (runs_left, failure) = (reader.unsigned32()? as usize, reader.optional_bytes()?);
            let failure = failure.map(|text| String::from_utf8_lossy(text).into_owned());
            matcher.interrupted = Some(Box::new(Interrupted { runs_left, failure }));
        }
        Ok(matcher)
    }
}

impl Run {
    /// The current and later steps, each with its index and the number of events it has matched.
    fn ahead<'p>(
        &self,
        pattern: &'p Pattern,
    ) -> impl Iterator<Item = (usize, &'p super::Step, u32)> {
        let steps = pattern.steps.iter().enumerate().skip(self.step);
        steps.map(|(at, step)| (at, step, if at == self.step { self.count } else { 0 }))
    }

    /// True if every step has matched its minimum number of events.
    fn suffices(&self, pattern: &Pattern) -> bool {
        self.ahead(pattern)
            .all(|(_, step, count)| step.quantifier.is_none_or(|times| count >= times.min))
    }

    /// True if the run is a match that no later event can extend or invalidate.
    fn is_complete(&self, pattern: &Pattern) -> bool {
        self.ahead(pattern).all(|(_, step, count)| {
            step.quantifier.is_some_and(|times| {
                let stops = times.is_reluctant || self.phase == Phase::Closed;
                count >= if stops { times.min } else { times.max }
            })
        })
    }
}

impl Offer<'_> {
    /// Applies the event to `run`, and appends the surviving run or its forks to `runs`.
    fn make(&mut self, mut run: Run, runs: &mut VecDeque<Run>) {
        let is_before = run.first < self.number && self.time < run.registers.last.event_time;
        if run.phase == Phase::Matched || is_before {
            return runs.push_back(run);
        }
        let takers = self.takers(&run);
        if self.is_forbidden(&run) {
            let taken = takers.iter().map(|step| self.fork(&run, *step));
            return runs.extend(taken.filter(|run| run.phase == Phase::Matched));
        }
        if let Some((last, others)) = takers.split_last() {
            runs.extend(others.iter().map(|step| self.fork(&run, *step)));
            return runs.push_back(self.take(run, *last));
        }
        if run.first == self.number || self.pattern.is_strict && !run.suffices(self.pattern) {
            return;
        }
        if self.pattern.is_strict {
            run.phase = Phase::Closed;
            if run.is_complete(self.pattern) {
                run.phase = Phase::Matched;
            }
        }
        runs.push_back(run);
    }

    /// The steps of `run` that accept the event, in order of preference.
    fn takers(&mut self, run: &Run) -> SmallVec<usize, 4> {
        let mut takers = SmallVec::new();
        // Order reluctant steps after all later steps.
        let mut eager = 0;
        for (at, step, count) in run
            .ahead(self.pattern)
            .take_while(|_| run.phase == Phase::Open)
        {
            let Some(times) = step.quantifier else {
                continue;
            };
            let takes = count < times.max && self.fits(run, at);
            if takes {
                takers.insert(eager, at);
                eager += usize::from(!times.is_reluctant);
            }
            if count < times.min || takes && !times.is_reluctant && times.max > 1 {
                break;
            }
        }
        takers
    }

    /// True if the event matches a `not` step that is active for the run.
    fn is_forbidden(&mut self, run: &Run) -> bool {
        let ahead = run.ahead(self.pattern);
        let mut reached = ahead.take_while(|(_, step, count)| {
            *count > 0 || step.quantifier.is_none_or(|times| times.min == 0)
        });
        reached.any(|(at, step, _)| step.quantifier.is_none() && self.fits(run, at))
    }

    /// True if the event meets the condition of step `at`, and its registers can store the event.
    fn fits(&mut self, run: &Run, at: usize) -> bool {
        if let Some(known) = self.known[at] {
            return known;
        }
        let (step, registers) = (&self.pattern.steps[at], &self.pattern.registers);
        let row = run
            .registers
            .row_with(registers, &step.condition.registers, at, self.event);
        let judged = row.and_then(|row| {
            let holds = step.condition.expression.evaluate_predicate(&row);
            self.event.row.bad_values.add(row.bad_values.get());
            match holds {
                Ok(true) if step.quantifier.is_some() => {
                    Registers::check(registers, at, self.event).map(|()| true)
                }
                other => other.map_err(|error| error.to_string()),
            }
        });
        let fits = judged.unwrap_or_else(|reason| {
            self.failure
                .get_or_insert_with(|| format!("step {}: {reason}", step.name));
            false
        });
        self.known[at] = step.is_about_event.then_some(fits);
        fits
    }

    fn fork(&mut self, run: &Run, step: usize) -> Run {
        self.grown_bytes += size_of::<Run>() + run.registers.bytes();
        self.take(run.clone(), step)
    }

    fn take(&mut self, mut run: Run, step: usize) -> Run {
        run.count = if step == run.step {
            run.count.saturating_add(1)
        } else {
            1
        };
        run.step = step;
        self.grown_bytes += run.registers.add(&self.pattern.registers, step, self.event);
        run.resume = run.resume.max(match self.pattern.after_match {
            AfterMatch::PastLast => self.number + 1,
            AfterMatch::ToFirst(target) if target == step && run.count == 1 => self.number,
            AfterMatch::ToLast(target) if target == step => self.number,
            _ => 0,
        });
        if run.is_complete(self.pattern) {
            run.phase = Phase::Matched;
        }
        run
    }
}
