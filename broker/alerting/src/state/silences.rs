//! Manages the notifier's silences: adding, starting, limiting and previewing them.

use std::collections::BTreeMap;

use super::{Event, State, Step};
use crate::due::NEVER;
use crate::records::Record;
use crate::silence::{KEPT_MS, Matched, Silence, Unstored};

/// The most silences that are kept at a time.
const SILENCES_MAX: usize = 1_000;
/// New silences are refused once the patterns of all silences use this much memory.
const SILENCE_PATTERN_BYTES_MAX: usize = 64 << 20;

impl State {
    /// The id that the next silence gets.
    pub fn next_silence_id(&self) -> u64 {
        self.silences.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Whether there is room for one more silence.
    pub fn takes_silences(&self) -> bool {
        let matchers = self.silences.values().flat_map(|silence| &silence.matchers);
        let bytes: usize = matchers.map(|matcher| matcher.pattern_bytes()).sum();
        self.silences.len() < SILENCES_MAX && bytes < SILENCE_PATTERN_BYTES_MAX
    }

    /// Adds a silence, evicting the oldest expired ones if necessary. Returns its id, or `None` if
    /// the limit is still reached.
    pub(crate) fn add_silence(&mut self, silence: Silence, now_ms: i64) -> (Step, Option<u64>) {
        let mut step = Step::default();
        while !self.takes_silences() {
            let expired = self.silences.iter().filter(|it| it.1.ends_at <= now_ms);
            let Some((&id, _)) = expired.min_by_key(|it| it.1.ends_at) else {
                break;
            };
            self.write(Record::Silence(id, None), &mut step);
        }
        let id = self.takes_silences().then(|| self.next_silence_id());
        let event = id.map_or(Event::Tick, |_| Event::Silence(silence));
        let mut rest = self.step(event, now_ms);
        step.records.append(&mut rest.records);
        step.deliveries = rest.deliveries;
        (step, id)
    }

    /// Updates the silence `id`, or adds one, as Alertmanager does. An update that would alter what
    /// was silenced in the past instead ends the old silence and creates one with a new id.
    pub(crate) fn put_silence(
        &mut self,
        id: Option<u64>,
        mut silence: Silence,
        now_ms: i64,
    ) -> (Step, Result<u64, Unstored>) {
        let old = id.and_then(|id| Some((id, self.silences.get(&id)?)));
        if id.is_some() && old.is_none() {
            return (Step::default(), Err(Unstored::Unknown));
        }
        let old = old.filter(|(_, old)| now_ms < old.ends_at);
        if let Some((id, old)) = old
            && old.matchers == silence.matchers
            && (old.starts_at / 1_000 == silence.starts_at / 1_000
                || now_ms < old.starts_at.min(silence.starts_at))
        {
            let record = Record::Silence(id, Some(silence));
            return (
                self.step_with(now_ms, |state, step| state.write(record, step)),
                Ok(id),
            );
        }
        let replaced = old.map(|(id, _)| id);
        silence.starts_at = silence.starts_at.max(now_ms);
        let (mut step, added) = self.add_silence(silence, now_ms);
        if let Some(replaced) = added.and(replaced) {
            let rest = self.step(Event::EndSilence(replaced), now_ms);
            step.records.extend(rest.records);
            step.deliveries.extend(rest.deliveries);
        }
        (step, added.ok_or(Unstored::TooMany))
    }

    /// The pending and the active silences, and those that expired within [`KEPT_MS`].
    pub(crate) fn kept_silences(&self, now_ms: i64) -> BTreeMap<u64, Silence> {
        let kept = self.silences.iter().filter(|it| is_kept(it.1, now_ms));
        kept.map(|(id, silence)| (*id, silence.clone())).collect()
    }

    /// The pending and firing alerts that the matchers of a silence select.
    pub(crate) fn matched_by(&self, silence: &Silence) -> Matched {
        let changes = self.alerts.values().map(|alert| &alert.change);
        Matched::of(changes.filter(|it| !it.state.is_over() && silence.matches(it)))
    }

    /// Marks all groups as changed if a scheduled silence has begun. An affected group then becomes
    /// due at the silence's end, when it repeats the alerts that still fire.
    pub(super) fn begin_silences(&mut self, now_ms: i64) {
        if self.next_silence_start(self.silences_begun_to) <= now_ms {
            self.changed.extend(self.groups.keys().cloned());
        }
        self.silences_begun_to = now_ms;
    }

    pub(super) fn next_silence_start(&self, after_ms: i64) -> i64 {
        let planned = self.silences.values();
        let planned = planned.filter(|it| after_ms < it.starts_at && it.starts_at < it.ends_at);
        planned.map(|it| it.starts_at).min().unwrap_or(NEVER)
    }

    pub(super) fn forget_silences(&mut self, now_ms: i64, step: &mut Step) {
        if self.keeps_silences {
            return;
        }
        let old = self.silences.iter().filter(|it| !is_kept(it.1, now_ms));
        let old: Vec<u64> = old.map(|(id, _)| *id).collect();
        for id in old {
            self.write(Record::Silence(id, None), step);
        }
    }
}

fn is_kept(silence: &Silence, now_ms: i64) -> bool {
    now_ms < silence.ends_at.saturating_add(KEPT_MS)
}
