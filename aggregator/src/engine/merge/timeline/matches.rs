//! The partial matches of all keys of a pattern.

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

impl Store<Search> {
    pub fn add(
        &mut self,
        flow: &Flow,
        pattern: &Pattern,
        tuple: &Tuple,
        reporter: &mut dyn Reporter,
    ) -> Result<(), String> {
        let columns = flow.columns_of(tuple);
        let key = pattern.key_of(&columns)?;
        self.update(&key, |search| {
            let mut found = Vec::new();
            let outcome = search
                .matcher
                .add(pattern, &columns.row, tuple.position, &mut found);
            search.measure(flow, pattern);
            write(pattern, &key, &found, reporter);
            outcome
        })
    }
}

impl Search {
    /// Decides the oldest partial matches, whose time is up.
    pub fn end_first(
        &mut self,
        flow: &Flow,
        pattern: &Pattern,
        key: &[u8],
        reporter: &mut dyn Reporter,
    ) {
        let mut found = Vec::new();
        if let Some(end) = self.matcher.first_end(pattern) {
            self.matcher.advance(pattern, end, &mut found);
        }
        self.measure(flow, pattern);
        write(pattern, key, &found, reporter);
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

fn write(pattern: &Pattern, key: &[u8], found: &[Found], reporter: &mut dyn Reporter) {
    for found in found {
        match pattern.write(key, found) {
            Ok(written) => reporter.write_single(written),
            Err(reason) => {
                reporter.unreadable(reason, SourceRecord::at(found.last_event(), key.to_vec()))
            }
        }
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
