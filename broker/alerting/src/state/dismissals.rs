//! Manually resolves alerts that no data will resolve, such as a retired host's no-data alert.
//!
//! The rule is unaware of a dismissal, and keeps repeating the alert for a while. So the dismissal
//! is retained until the alert's group has a result again.

use std::sync::Arc;

use super::{State, Step};
use crate::alert::bounds::truncated;
use crate::alert::{AlertId, Change, State as AlertState, Time};
use crate::blind::is_about_rule;
use crate::matcher::{Matcher, all_match};
use crate::records::{Alert, Record};
use crate::silence::Matched;
use crate::{built_in, footprint, posted};

/// How long a dismissal is kept after the alert's last repeat. It covers month-long windows.
const KEPT_MS: i64 = 35 * 86_400_000;
const NAME_BYTES_MAX: usize = 200;

impl Alert {
    /// True only for firing alerts of rules, as other alerts would be raised again at once.
    pub(crate) fn can_be_dismissed(&self) -> bool {
        ![built_in::TOPIC_ID, posted::TOPIC_ID].contains(&self.topic_id)
            && !is_about_rule(&self.change)
            && self.change.state.is_firing()
    }
}

impl State {
    /// Resolves the dismissible alerts that match `matchers`, and returns them.
    pub(crate) fn dismiss(
        &mut self,
        matchers: &[Matcher],
        by: &str,
        now_ms: i64,
    ) -> (Step, Matched) {
        let alerts = self.alerts.iter();
        let alerts =
            alerts.filter(|(_, it)| it.can_be_dismissed() && all_match(matchers, &it.change));
        let alerts = Vec::from_iter(alerts.map(|(id, alert)| (*id, alert.clone())));
        let matched = Matched::of(alerts.iter().map(|(_, alert)| &alert.change));
        let reason = match by {
            "" => "dismissed".to_owned(),
            by => format!("dismissed by {}", truncated(by, NAME_BYTES_MAX)),
        };
        let step = self.step_with(now_ms, |state, step| {
            state.forget_dismissed(|it| now_ms - it.changed_at > KEPT_MS, step);
            for (id, mut alert) in alerts {
                let change = Arc::make_mut(&mut alert.change);
                (change.state, change.reason) = (AlertState::Resolved, Some(reason.clone()));
                (change.window_end, change.lacks_data) = (Time::new(now_ms), false);
                alert.changed_at = now_ms;
                state.own_changes.push(alert.for_history());
                state.write(Record::Alert(id, Some(alert.clone())), step);
                footprint::shorten(Arc::make_mut(&mut alert.change));
                state.write(Record::Dismissed(id, Some(alert)), step);
            }
        });
        (step, matched)
    }

    /// Returns true if the change only repeats a dismissed alert. Other changes end the dismissal.
    pub(super) fn stays_dismissed(
        &mut self,
        topic: &str,
        change: &Change,
        now_ms: i64,
        step: &mut Step,
    ) -> bool {
        let id = AlertId::new(topic, change);
        let Some(mut dismissed) = self.dismissed.get(&id).cloned() else {
            return false;
        };
        dismissed.changed_at = now_ms;
        self.write(
            Record::Dismissed(id, change.lacks_data.then_some(dismissed)),
            step,
        );
        change.lacks_data
    }

    pub(super) fn forget_dismissed(&mut self, is_done: impl Fn(&Alert) -> bool, step: &mut Step) {
        let done = self.dismissed.iter().filter(|(_, alert)| is_done(alert));
        for id in Vec::from_iter(done.map(|(id, _)| *id)) {
            self.write(Record::Dismissed(id, None), step);
        }
    }
}
