//! Adds events to the notifier's state. Each is stored like a resolved alert until it has been
//! delivered. In a flood, a group stores only the first events and counts the rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::{State, Step};
use crate::alert::{AlertId, Change};
use crate::due::NotifiedAlerts;
use crate::incident;
use crate::incident::Past;
use crate::policy::{Manner, RESOLVED_KEPT_MS};
use crate::records::{Alert, GroupKey, Record};

/// The maximum number of events listed in a message. After failed attempts, it can list more.
pub(super) const EXAMPLES_MAX: usize = if cfg!(test) { 3 } else { 100 };

impl State {
    pub(super) fn take_events(
        &mut self,
        (topic, topic_id): (&str, Uuid),
        events: Vec<Change>,
        times @ (_, now_ms): (Option<Past>, i64),
        step: &mut Step,
    ) {
        let mut all_notified = BTreeMap::<GroupKey, NotifiedAlerts>::new();
        for mut event in events {
            let id = AlertId::new(topic, &event);
            if !incident::needs_notification(&event, self.silences.values(), times)
                || self.inhibitor(&event).is_some()
                || self.alerts.contains_key(&id)
            {
                continue;
            }
            self.report_missing(&event);
            let has_room = self.admission.admits(topic_id, &event.alert);
            let mut is_wanted = false;
            for key in self.groups_of(&event) {
                // An Alertmanager groups events itself.
                if self.manner(&key) != Some(Manner::Messages) {
                    is_wanted = true;
                    continue;
                }
                let stored = self.groups.get(&key);
                let notified = (all_notified.entry(key))
                    .or_insert_with(|| stored.map(|it| it.notified.clone()).unwrap_or_default());
                let is_full = notified.unnotified.len() >= EXAMPLES_MAX
                    || notified.maybe.len() >= 2 * EXAMPLES_MAX;
                // Only count the event if the group has an unsent event, whose message carries the
                // count.
                if (is_full || !has_room) && !notified.unnotified.is_empty() {
                    notified.left_out += 1;
                    continue;
                }
                is_wanted = true;
                notified.maybe.extend(has_room.then_some(id));
                notified.unnotified.extend(has_room.then_some(id));
            }
            if is_wanted && !has_room {
                (self.admission).leave_out(id, topic_id, &event, now_ms + RESOLVED_KEPT_MS);
            } else if is_wanted {
                self.shorten_if_crowded(&mut event);
                let alert = Alert {
                    topic: topic.to_owned(),
                    topic_id,
                    changed_at: now_ms,
                    change: Arc::new(event),
                };
                self.write(Record::Alert(id, Some(alert)), step);
            }
        }
        for (key, notified) in all_notified {
            self.set_notified(key, notified, step);
        }
    }
}
