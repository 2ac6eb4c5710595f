//! The part of the notifier's state that passes to a standby and back: the built-in alerts, what
//! their receivers were notified of, and the silences.

use std::collections::BTreeSet;

use super::alert::AlertId;
use super::built_in::TOPIC_ID;
use super::records::Record;
use super::silence::Silence;
use super::state::{Event, State, Step};

impl State {
    pub(crate) fn built_in_records(&self, now_ms: i64) -> Vec<Record> {
        let (mut records, mut groups) = (Vec::new(), BTreeSet::new());
        for (id, alert) in self.alerts.iter().filter(|it| it.1.topic_id == TOPIC_ID) {
            records.push(Record::Alert(*id, Some(alert.clone())));
            groups.extend(self.groups_of(&alert.change));
            groups.extend(self.awaiting(*id).cloned());
        }
        for key in groups {
            if let Some(group) = self.groups.get(&key) {
                let mut notified = group.notified.clone();
                notified.retain(|id| self.is_built_in(id));
                records.push(Record::Notified(key, Some(notified)));
            }
        }
        let silences = self.silences.iter().filter(|it| now_ms < it.1.ends_at);
        records.extend(silences.map(|(id, it)| Record::Silence(*id, Some(it.clone()))));
        records
    }

    /// Merges the records of a standby, so that its notifications are not repeated and their
    /// resolutions are sent. This is idempotent.
    pub(crate) fn adopt(&mut self, records: Vec<Record>, now_ms: i64) -> Step {
        let mut adopted = Vec::new();
        for record in records {
            let record = match record {
                Record::Alert(..) => record,
                Record::Notified(key, Some(theirs)) => {
                    let group = self.groups.get(&key);
                    let mut notified = group.map(|it| it.notified.clone()).unwrap_or_default();
                    notified.firing.extend(theirs.firing);
                    notified.maybe.extend(theirs.maybe);
                    notified.at = notified.at.max(theirs.at);
                    Record::Notified(key, Some(notified))
                }
                Record::Silence(_, Some(silence))
                    if self.takes_silences() && !self.has_silence(&silence) =>
                {
                    Record::Silence(self.next_silence_id(), Some(silence))
                }
                _ => continue,
            };
            self.apply(record.clone());
            adopted.push(record);
        }
        let mut step = self.step(Event::Tick, now_ms);
        adopted.append(&mut step.records);
        step.records = adopted;
        step
    }

    fn is_built_in(&self, id: &AlertId) -> bool {
        let alert = self.alerts.get(id);
        alert.is_some_and(|alert| alert.topic_id == TOPIC_ID)
    }

    /// True if a silence with the same start and matchers exists. The end is not compared, since
    /// the standby's copy may predate the ending of the silence.
    fn has_silence(&self, silence: &Silence) -> bool {
        let mut known = self.silences.values();
        known.any(|it| it.starts_at == silence.starts_at && it.matchers == silence.matchers)
    }
}
