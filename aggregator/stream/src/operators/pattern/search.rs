//! The partial matches of all keys of a pattern.

use std::collections::VecDeque;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_formats::decode::Row;
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::events::pattern::{Found, Matcher, Pattern};

use crate::operators::operator::Reporter;
use crate::state::store::{Cell, Store, Timers};

/// The job settings that the state cells of a pattern and its neighbouring stages need.
#[derive(Clone, Debug, Default)]
pub struct Setting {
    pub pattern: Option<Arc<Pattern>>,
    /// The delay between an event's time and its delivery to the pattern.
    pub delay_ms: i64,
    /// See [`streamgauge_physical_plan::events::Flow::grace_ms`].
    pub grace_ms: i64,
}

/// A key's matcher, with its timers and size cached because they are slow to compute.
#[derive(Debug, Default)]
pub(in crate::operators) struct Search {
    matcher: Matcher,
    timers: Timers,
    bytes: usize,
}

/// Matches that are still to be written, each with its key. One event can complete thousands.
#[derive(Debug, Default)]
pub struct Matches(VecDeque<(Arc<[u8]>, Found)>);

impl Matches {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn push(&mut self, key: &[u8], found: Vec<Found>) {
        if !found.is_empty() {
            let key = Arc::from(key);
            self.0
                .extend(found.into_iter().map(|found| (Arc::clone(&key), found)));
        }
    }

    /// Writes the first match. Returns false if there is none.
    pub fn write_next(&mut self, setting: &Setting, reporter: &mut dyn Reporter) -> bool {
        let (Some(pattern), Some((key, found))) = (&setting.pattern, self.0.pop_front()) else {
            return false;
        };
        if let Some(written) = write(pattern, &key, &found, reporter) {
            reporter.write_result_of(found.last_event(), written);
        }
        true
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Found> {
        self.0.drain(..).map(|(_, found)| found)
    }
}

/// Builds the record of a match. On failure, reports it as unreadable and returns `None`.
pub fn write(
    pattern: &Pattern,
    key: &[u8],
    found: &Found,
    reporter: &mut dyn Reporter,
) -> Option<Written> {
    if found.has_overflowed() {
        reporter.failed(1, "the match has too many values for a list");
    }
    let report = |reason| {
        reporter.unreadable(reason, SourceRecord::at(found.last_event(), key.to_vec()));
    };
    pattern.write(key, found).map_err(report).ok()
}

impl Store<Search> {
    /// See [`Matcher::add`]. `key` is the event's [`Pattern::key_of`].
    pub fn add(
        &mut self,
        setting: &Setting,
        key: &[u8],
        (row, position): (&Row<'_>, Position),
        matches: &mut Matches,
    ) -> Result<bool, String> {
        self.update(key, |search| {
            search.add(setting, key, (row, position), matches)
        })
    }
}

impl Search {
    /// See [`Matcher::add`].
    pub fn add(
        &mut self,
        setting: &Setting,
        key: &[u8],
        (row, position): (&Row<'_>, Position),
        matches: &mut Matches,
    ) -> Result<bool, String> {
        let add =
            |it: &mut Matcher, pattern: &_, found: &mut _| it.add(pattern, row, position, found);
        self.change(setting, key, matches, add).unwrap_or(Ok(true))
    }

    /// See [`Matcher::number_from`].
    pub fn number_from(&mut self, time: i64) {
        self.matcher.number_from(time);
    }

    /// Times out the oldest partial matches, and adds any resulting matches to `matches`.
    pub fn end_first(&mut self, setting: &Setting, key: &[u8], matches: &mut Matches) {
        self.change(setting, key, matches, |matcher, pattern, found| {
            if let Some(end) = matcher.first_end(pattern) {
                matcher.advance(pattern, end, found);
            }
        });
    }

    /// Applies `change` to the matcher, and collects its matches. `None` if the job has no pattern.
    fn change<T>(
        &mut self,
        setting: &Setting,
        key: &[u8],
        matches: &mut Matches,
        change: impl FnOnce(&mut Matcher, &Pattern, &mut Vec<Found>) -> T,
    ) -> Option<T> {
        let (pattern, mut found) = (setting.pattern.as_deref()?, Vec::new());
        let outcome = change(&mut self.matcher, pattern, &mut found);
        self.measure(pattern, setting.delay_ms);
        matches.push(key, found);
        Some(outcome)
    }

    fn measure(&mut self, pattern: &Pattern, delay_ms: i64) {
        let end = self.matcher.first_end(pattern).map(|end| end + delay_ms);
        // Set a deadline, which the clock can fire, only if a match is expected. Otherwise keep the
        // partial match until it expires, because its next event may still arrive.
        self.timers = match self.matcher.expects_match(pattern) {
            true => Timers {
                deadline: end,
                expiry: None,
            },
            false => Timers {
                deadline: None,
                expiry: end,
            },
        };
        self.bytes = self.matcher.bytes();
    }
}

impl Cell for Search {
    type Context = Setting;

    fn timers(&self) -> Option<Timers> {
        (!self.matcher.is_empty()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.matcher.encode(out);
    }

    fn decode(setting: &Setting, reader: &mut Reader<'_>) -> Result<Search, CodecError> {
        let Some(pattern) = &setting.pattern else {
            return Err(reader.invalid("the job has no pattern"));
        };
        let mut search = Search {
            matcher: Matcher::decode(pattern, reader)?,
            ..Search::default()
        };
        search.measure(pattern, setting.delay_ms);
        Ok(search)
    }
}
