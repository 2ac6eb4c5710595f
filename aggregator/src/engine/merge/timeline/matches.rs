//! The partial matches of all keys of a pattern.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::compiled::flow::pattern::{Found, Matcher, Pattern};
use crate::compiled::flow::tuple::Tuple;
use crate::compiled::flow::{Flow, Sink};
use crate::engine::merge::operator::Reporter;
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{CodecError, Reader};
use crate::windowing::partial::SourceRecord;

/// A key's matcher, with what it takes long to ask of it.
#[derive(Debug, Default)]
pub(super) struct Search {
    matcher: Matcher,
    timers: Timers,
    bytes: usize,
}

/// Matches that are still to be written, each with its key. One event can complete thousands.
#[derive(Debug, Default)]
pub(super) struct Matches(VecDeque<(Arc<[u8]>, Found)>);

impl Matches {
    fn push(&mut self, key: &[u8], found: Vec<Found>) {
        if !found.is_empty() {
            let key = Arc::from(key);
            self.0
                .extend(found.into_iter().map(|found| (Arc::clone(&key), found)));
        }
    }

    /// Writes the first match. Returns false if there is none.
    pub fn write_next(&mut self, flow: &Flow, reporter: &mut dyn Reporter) -> bool {
        let (Sink::Pattern(pattern), Some((key, found))) = (&flow.sink, self.0.pop_front()) else {
            return false;
        };
        match pattern.write(&key, &found) {
            Ok(written) => reporter.write_result_of(found.last_event(), written),
            Err(reason) => {
                reporter.unreadable(reason, SourceRecord::at(found.last_event(), key.to_vec()))
            }
        }
        true
    }
}

impl Store<Search> {
    /// See [`Matcher::add`].
    pub fn add(
        &mut self,
        flow: &Flow,
        pattern: &Pattern,
        tuple: &Tuple,
        matches: &mut Matches,
    ) -> Result<bool, String> {
        let columns = flow.columns_of(tuple);
        let key = pattern.key_of(&columns)?;
        self.update(&key, |search| {
            let mut found = Vec::new();
            let outcome = search
                .matcher
                .add(pattern, &columns.row, tuple.position, &mut found);
            search.measure(flow, pattern);
            matches.push(&key, found);
            outcome
        })
    }
}

impl Search {
    /// Decides the oldest partial matches, whose time is up.
    pub fn end_first(&mut self, flow: &Flow, pattern: &Pattern, key: &[u8], matches: &mut Matches) {
        let mut found = Vec::new();
        if let Some(end) = self.matcher.first_end(pattern) {
            self.matcher.advance(pattern, end, &mut found);
        }
        self.measure(flow, pattern);
        matches.push(key, found);
    }

    fn measure(&mut self, flow: &Flow, pattern: &Pattern) {
        let end = self
            .matcher
            .first_end(pattern)
            .map(|end| end + flow.delay_ms);
        // The clock must not end a partial match for nothing: its next event may still come.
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
    type Context = Flow;

    fn timers(&self) -> Option<Timers> {
        (!self.matcher.is_empty()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.matcher.encode(out);
    }

    fn decode(flow: &Flow, reader: &mut Reader<'_>) -> Result<Search, CodecError> {
        let Sink::Pattern(pattern) = &flow.sink else {
            return Err(reader.invalid("the job has no pattern"));
        };
        let mut search = Search {
            matcher: Matcher::decode(pattern, reader)?,
            ..Search::default()
        };
        search.measure(flow, pattern);
        Ok(search)
    }
}
