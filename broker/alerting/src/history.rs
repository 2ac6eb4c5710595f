//! The history of when alerts fired, limited by what the alert topics retain and by memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::alert::{AlertId, Change, State};
use super::footprint;

/// The maximum number of changes in the history. Each takes about 2 KiB.
pub const CHANGES_MAX: usize = if cfg!(test) { 5 } else { 10_000 };
/// The maximum number of events in the history, so that a flood of them leaves room for alerts.
const EVENTS_MAX: usize = CHANGES_MAX / 5;
/// The memory limit of the history. The oldest changes are dropped beyond it.
const BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 32 << 20 };

/// An alert's state, reduced to the distinctions that the history shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Pending,
    Firing,
    Over,
}

impl Phase {
    pub fn of(state: State) -> Phase {
        match state {
            State::Pending => Self::Pending,
            State::Firing | State::Recovering => Self::Firing,
            State::Resolved | State::Inactive => Self::Over,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
            Self::Over => "resolved",
        }
    }
}

#[derive(Debug, Clone)]
struct Entry {
    id: AlertId,
    topic: String,
    change: Arc<Change>,
    /// True if the change ends a span.
    is_end: bool,
}

/// The latest changes of all alerts, in the order in which they were read.
#[derive(Debug, Default)]
pub struct History {
    entries: VecDeque<Entry>,
    /// The memory that `entries` take.
    bytes: usize,
    /// The events in `entries`, keyed by time, each with its topic.
    events: BTreeMap<i64, Vec<(String, Arc<Change>)>>,
    events_count: usize,
    /// The current phase of each pending or firing alert.
    phases: BTreeMap<AlertId, Phase>,
    /// The time up to which changes were dropped or never read.
    missing_until: Option<i64>,
}

/// A stretch of time in which an alert was pending or firing. Times are in milliseconds since the
/// epoch.
#[derive(Debug, Clone)]
pub struct Span {
    pub topic: String,
    pub phase: Phase,
    pub from: i64,
    /// The end of the span, or `None` while it is ongoing.
    pub to: Option<i64>,
    /// The change that began it, and the one that ended it.
    pub first: Arc<Change>,
    pub last: Option<Arc<Change>>,
}

impl History {
    pub fn note(&mut self, topic: &str, change: &Arc<Change>) {
        let id = AlertId::new(topic, change);
        // Ignore repeats of a dismissed alert, which continue for a while.
        if change.lacks_data && !self.phases.contains_key(&id) {
            return;
        }
        let phase = Phase::of(change.state);
        let before = match phase {
            Phase::Over => self.phases.remove(&id),
            phase => self.phases.insert(id, phase),
        };
        let fired_ms = change.fired_at.map_or(i64::MAX, |time| time.milliseconds());
        let began_earlier = !change.is_event
            && (phase == Phase::Over || fired_ms < change.window_end.milliseconds());
        if before.is_none() && began_earlier && self.missing_until.is_some() {
            self.note_missing_until(change);
        }
        if before.unwrap_or(Phase::Over) == phase && !change.is_event {
            return;
        }
        if change.is_event {
            let same_time = self.events.entry(change.window_start.milliseconds());
            (same_time.or_default()).push((topic.to_owned(), Arc::clone(change)));
            self.events_count += 1;
        }
        if self.events_count > EVENTS_MAX
            && let Some(at) = self.entries.iter().position(|it| it.change.is_event)
        {
            self.remove(at);
        }
        self.bytes += footprint::bytes(change);
        while (self.entries.len() >= CHANGES_MAX || self.bytes > BYTES_MAX)
            && !self.entries.is_empty()
        {
            self.remove(0);
        }
        self.entries.push_back(Entry {
            id,
            topic: topic.to_owned(),
            change: Arc::clone(change),
            is_end: before.is_some(),
        });
    }

    /// True if the history has an event of this rule, for a row with this time and these values.
    pub fn has_event(&self, topic: &str, event: &Change) -> bool {
        let same_time = self.events.get(&event.window_start.milliseconds());
        let is_same = |(of, it): &(String, Arc<Change>)| {
            (&**of, &it.alert, &it.values) == (topic, &event.alert, &event.values)
        };
        event.is_event && same_time.is_some_and(|it| it.iter().any(is_same))
    }

    fn remove(&mut self, at: usize) {
        if let Some(Entry { change, .. }) = self.entries.remove(at) {
            self.bytes -= footprint::bytes(&change);
            let time_ms = change.window_start.milliseconds();
            if let Some(events) = self.events.get_mut(&time_ms).filter(|_| change.is_event) {
                events.retain(|it| !Arc::ptr_eq(&it.1, &change));
                self.events_count -= 1;
                if events.is_empty() {
                    self.events.remove(&time_ms);
                }
            }
            self.note_missing_until(&change);
        }
    }

    /// Records that the history is incomplete before this change.
    pub(crate) fn note_missing_until(&mut self, change: &Change) {
        self.note_missing_before(change.window_end.milliseconds());
    }

    /// Records that the history is incomplete before this time.
    pub(crate) fn note_missing_before(&mut self, time_ms: i64) {
        self.missing_until = self.missing_until.max(Some(time_ms));
    }

    /// The time before which spans that have ended may be missing, if the history was cut.
    pub fn complete_from(&self) -> Option<i64> {
        let missing_until = self.missing_until?;
        let mut seen = BTreeSet::new();
        let entries = self.entries.iter();
        let without_start = entries.filter(|entry| seen.insert(entry.id) && entry.is_end);
        let ends = without_start.map(|entry| entry.change.window_end.milliseconds());
        Some(ends.fold(missing_until, i64::max))
    }

    /// The spans that overlap `from..=to`, grouped by topic and alert name, in order of their
    /// start.
    pub fn spans(&self, from: i64, to: i64) -> BTreeMap<(String, String), Vec<Span>> {
        let mut open: BTreeMap<AlertId, Span> = BTreeMap::new();
        let mut spans = Vec::new();
        for entry in &self.entries {
            let change = &entry.change;
            let at = change.window_end.milliseconds();
            if let Some(mut span) = open.remove(&entry.id) {
                span.to = Some(at.max(span.from));
                span.last = Some(Arc::clone(change));
                spans.push(span);
            }
            let phase = match change.is_event {
                true => Phase::Firing,
                false => Phase::of(change.state),
            };
            if phase != Phase::Over {
                let span = Span {
                    topic: entry.topic.clone(),
                    phase,
                    from: at,
                    to: change.is_event.then_some(at),
                    first: Arc::clone(change),
                    last: None,
                };
                match change.is_event {
                    true => spans.push(span),
                    false => drop(open.insert(entry.id, span)),
                }
            }
        }
        spans.extend(open.into_values());
        spans.retain(|span| span.from <= to && span.to.is_none_or(|end| end >= from));
        spans.sort_by_key(|span| span.from);
        let mut by_name: BTreeMap<(String, String), Vec<Span>> = BTreeMap::new();
        for span in spans {
            let name = (span.topic.clone(), span.first.alert.clone());
            by_name.entry(name).or_default().push(span);
        }
        by_name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::Time;
    use crate::alert::tests::change;

    fn note(history: &mut History, shop: &str, state: State, minute: i64) {
        let change = Change {
            window_end: Time::new(minute * 60_000),
            ..change(shop, state)
        };
        history.note("alerts", &Arc::new(change));
    }

    #[test]
    fn spans_begin_and_end_with_the_state_and_not_with_reminders() {
        let mut history = History::default();
        note(&mut history, "amber", State::Pending, 1);
        note(&mut history, "amber", State::Firing, 3);
        note(&mut history, "amber", State::Firing, 4);
        note(&mut history, "amber", State::Recovering, 5);
        note(&mut history, "elm", State::Firing, 6);
        note(&mut history, "amber", State::Resolved, 7);
        let spans = |from: i64, to: i64| -> Vec<(Phase, i64, Option<i64>)> {
            let spans = history.spans(from * 60_000, to * 60_000);
            let spans = spans.into_values().flatten();
            let minutes = |time| time / 60_000;
            spans
                .map(|span| (span.phase, minutes(span.from), span.to.map(minutes)))
                .collect()
        };
        let pending = (Phase::Pending, 1, Some(3));
        let (amber, elm) = ((Phase::Firing, 3, Some(7)), (Phase::Firing, 6, None));
        assert_eq!(spans(0, 9), [pending, amber, elm]);
        assert_eq!(spans(8, 9), [elm]);
        assert_eq!(spans(4, 5), [amber]);
    }

    #[test]
    fn a_cut_history_is_complete_from_the_end_of_the_last_span_that_it_lacks() {
        let mut history = History::default();
        note(&mut history, "elm", State::Firing, 0);
        for minute in [1, 3] {
            note(&mut history, "amber", State::Firing, minute);
            note(&mut history, "amber", State::Resolved, minute + 1);
        }
        assert_eq!(history.complete_from(), None);
        note(&mut history, "amber", State::Firing, 5);
        assert_eq!(history.complete_from(), Some(0));
        note(&mut history, "amber", State::Resolved, 6);
        assert_eq!(history.complete_from(), Some(2 * 60_000));
        note(&mut history, "elm", State::Resolved, 7);
        assert_eq!(history.complete_from(), Some(7 * 60_000));
        // The start of this one was never read.
        note(&mut history, "birch", State::Resolved, 8);
        assert_eq!(history.complete_from(), Some(8 * 60_000));
        // The condition of a new alert has held since the start of its window.
        let pending = Change {
            since: Time::new(8 * 60_000),
            window_end: Time::new(9 * 60_000),
            fired_at: None,
            ..change("cedar", State::Pending)
        };
        history.note("alerts", &Arc::new(pending));
        assert_eq!(history.complete_from(), Some(8 * 60_000));
    }

    #[test]
    fn old_changes_make_room() {
        let mut history = History::default();
        for minute in 0..50 {
            note(&mut history, "amber", State::Firing, 2 * minute);
            note(&mut history, "amber", State::Resolved, 2 * minute + 1);
        }
        assert_eq!(history.entries.len(), CHANGES_MAX);
        let large = Change {
            expr: "x".repeat(BYTES_MAX),
            ..change("elm", State::Firing)
        };
        history.note("alerts", &Arc::new(large));
        assert_eq!(history.entries.len(), 1);
    }
}
