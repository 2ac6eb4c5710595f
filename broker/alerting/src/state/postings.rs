//! Stores [posted](crate::posted) alerts, and resolves those that their senders no longer renew.
//!
//! Senders cannot renew alerts while no notifier works. So a notifier that starts, or that detects
//! it was suspended, gives every alert a grace period. A renewal that ends within that period need
//! not be written to the log, because any later leader keeps the alert at least as long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_cluster::built_in_alert::resolved;
use streamgauge_process::logging;

use super::{ALERTS_MAX, DETAILED_BYTES_MAX, State, Step};
use crate::alert::{AlertId, Change};
use crate::posted::{GeneratorUrls, Posted, Posting, Receipt, TOPIC, TOPIC_ID};
use crate::records::{Record, Stored};

/// Once the generator URLs take this much memory, new alerts are kept without theirs.
const URLS_BYTES_MAX: usize = DETAILED_BYTES_MAX / 3;
/// The grace period is half of an alert's lifetime, within these bounds. Prometheus posts a
/// lifetime of four times its resend interval.
pub(super) const GRACE_MS_MIN: i64 = 5 * 60_000;
const GRACE_MS_MAX: i64 = 3_600_000;
/// The maximum interval between expiry checks. If a check is overdue by more than this, the
/// notifier assumes that it was suspended.
const CHECK_INTERVAL_MS: i64 = 30_000;
/// How long resolutions are remembered to detect repeats. Prometheus resends them for 15 minutes.
const RESOLUTIONS_KEPT_MS: i64 = 20 * 60_000;
const EXPIRED: &str = "it reached its end without being posted again";

#[derive(Debug, Default)]
pub(super) struct Postings {
    /// The lease of each posted alert. It is removed together with the alert.
    pub leases: BTreeMap<AlertId, Lease>,
    /// The time of the next expiry check, before which no alert expires. `None` if none fires.
    pub next_check: Option<i64>,
    /// The end times and ids of recent resolutions, to detect repeats. At most [`ALERTS_MAX`].
    resolutions: BTreeSet<(i64, AlertId)>,
}

#[derive(Debug)]
pub(super) struct Lease {
    posting: Arc<Posting>,
    /// When the alert expires: its posted end time, or the end of a grace period.
    ends_at: i64,
}

impl Lease {
    fn new(posting: Posting) -> Lease {
        Lease {
            ends_at: posting.ends_at,
            posting: Arc::new(posting),
        }
    }
}

impl State {
    /// Applies posted alerts, skipping invalid ones. `timeout_ms` is the default lifetime.
    pub(crate) fn post(
        &mut self,
        alerts: &[Posted],
        timeout_ms: i64,
        now_ms: i64,
    ) -> (Step, Receipt) {
        let mut receipt = Receipt::default();
        let step = self.step_with(now_ms, |state, step| {
            let leases = state.postings.leases.values();
            let mut bytes: usize = leases.map(|it| it.posting.generator_url.len()).sum();
            for (index, posted) in alerts.iter().enumerate() {
                match (posted.firing(now_ms), posted.posting(timeout_ms, now_ms)) {
                    (Err(error), _) => receipt.invalid.push((index, error)),
                    (Ok(change), posting) if posting.ends_at <= now_ms => {
                        state.end_posted(change, &posting, now_ms, step);
                    }
                    (Ok(change), mut posting) => {
                        let id = AlertId::new(TOPIC, &change);
                        // Do not let the default lifetime shorten an end time that was posted
                        // earlier.
                        if posted.ends_at.is_none()
                            && let Some((before, _)) = state.firing(id).and(state.posting(id))
                        {
                            posting.ends_at = posting.ends_at.max(before.ends_at);
                        }
                        receipt.unrouted += usize::from(state.report_unrouted(&change));
                        let is_taken = state.renew(change, posting, &mut bytes, step);
                        receipt.left_out += usize::from(!is_taken);
                    }
                }
            }
        });
        (step, receipt)
    }

    /// Adds or renews a firing posted alert. Returns false if admission control rejects it. `bytes`
    /// tracks the total size of all generator URLs.
    fn renew(
        &mut self,
        mut change: Change,
        mut posting: Posting,
        bytes: &mut usize,
        step: &mut Step,
    ) -> bool {
        let (id, now_ms) = (AlertId::new(TOPIC, &change), posting.updated_at);
        if !self.alerts.contains_key(&id) && !self.admission.admits(TOPIC_ID, &change.alert) {
            (self.admission).leave_out(id, TOPIC_ID, &change, posting.ends_at);
            return false;
        }
        self.shorten_if_crowded(&mut change);
        let before = self.postings.leases.get(&id).map(|it| &it.posting);
        let url = before.map_or("", |it| &it.generator_url);
        *bytes -= url.len();
        if *bytes + posting.generator_url.len() > URLS_BYTES_MAX {
            url.clone_into(&mut posting.generator_url);
        }
        *bytes += posting.generator_url.len();
        let mut is_logged = false;
        if let (Some(before), Some(firing)) = (before, self.firing(id)) {
            // Update only the annotations. Redundant senders differ in start time and URL, and
            // neither difference justifies a log record.
            change.annotations = std::mem::replace(&mut change, firing.clone()).annotations;
            let is_within_grace = before.ends_at.max(posting.ends_at) <= now_ms + GRACE_MS_MIN;
            is_logged = (is_within_grace || before.ends_at == posting.ends_at) && change == *firing;
        }
        if self.is_unconfirmed(id, now_ms) {
            let groups = self.groups_of(&change);
            self.changed.extend(groups);
        }
        if !is_logged {
            self.take((TOPIC, TOPIC_ID), vec![change], (None, now_ms), step);
        }
        self.check_by(posting.ends_at, now_ms);
        self.postings.leases.insert(id, Lease::new(posting));
        true
    }

    fn end_posted(&mut self, change: Change, posting: &Posting, now_ms: i64, step: &mut Step) {
        let (id, known) = (AlertId::new(TOPIC, &change), &mut self.postings.resolutions);
        self.admission.end(id);
        let is_repeated = !known.insert((posting.ends_at, id));
        while known.len() > ALERTS_MAX
            || known
                .first()
                .is_some_and(|it| it.0 < now_ms - RESOLUTIONS_KEPT_MS)
        {
            known.pop_first();
        }
        let (Some(firing), Some((before, _))) = (self.firing(id), self.posting(id)) else {
            return;
        };
        // Ignore a repeated resolution if a redundant sender has since posted the alert again.
        let is_of_another =
            firing.since != change.since || before.generator_url != posting.generator_url;
        if is_repeated && is_of_another {
            return;
        }
        let ends_at = posting.ends_at.max(firing.since.milliseconds());
        let mut end = resolved(firing.clone(), None, ends_at);
        if !change.annotations.is_empty() {
            end.annotations = change.annotations;
        }
        self.take((TOPIC, TOPIC_ID), vec![end], (None, now_ms), step);
    }

    /// Returns whether the alert has no receiver, and logs a warning once per receivers file.
    fn report_unrouted(&mut self, change: &Change) -> bool {
        let is_unrouted = self.destinations(change).is_empty();
        if is_unrouted && self.reported.insert(TOPIC.to_owned()) {
            logging::warn!(
                alert = change.alert,
                "nobody is notified of posted alerts; set alert.receivers.file to a file with a \
                 route"
            );
        }
        is_unrouted
    }

    pub(super) fn grant_grace(&mut self, now_ms: i64) {
        for lease in self.postings.leases.values_mut() {
            let lifetime_ms = lease.posting.ends_at - lease.posting.updated_at;
            let grace_ms = (lifetime_ms / 2).clamp(GRACE_MS_MIN, GRACE_MS_MAX);
            lease.ends_at = lease.ends_at.max(now_ms + grace_ms);
            self.postings.next_check = Some(now_ms + CHECK_INTERVAL_MS);
        }
    }

    pub(super) fn expire_posted(&mut self, now_ms: i64, step: &mut Step) {
        let Some(due_at) = self.postings.next_check.take_if(|at| *at <= now_ms) else {
            return;
        };
        if now_ms - due_at > CHECK_INTERVAL_MS {
            self.changed.extend(self.groups.keys().cloned());
            return self.grant_grace(now_ms);
        }
        let (mut ended, mut ends) = (Vec::new(), Vec::new());
        for (id, lease) in &self.postings.leases {
            match self.firing(*id) {
                Some(firing) if lease.ends_at <= now_ms => {
                    ended.push(resolved(
                        firing.clone(),
                        Some(EXPIRED.to_owned()),
                        lease.ends_at,
                    ));
                }
                Some(_) => ends.push(lease.ends_at),
                None => {}
            }
        }
        if let Some(first) = ends.into_iter().min() {
            self.check_by(first, now_ms);
        }
        self.take((TOPIC, TOPIC_ID), ended, (None, now_ms), step);
    }

    /// Whether the alert's posted end has passed, so that only a grace period keeps it firing.
    pub(super) fn is_unconfirmed(&self, id: AlertId, now_ms: i64) -> bool {
        let lease = self.postings.leases.get(&id);
        lease.is_some_and(|it| it.posting.ends_at <= now_ms)
    }

    fn check_by(&mut self, ends_at: i64, now_ms: i64) {
        let next = &mut self.postings.next_check;
        *next = Some(next.unwrap_or(now_ms + CHECK_INTERVAL_MS).min(ends_at));
    }

    fn firing(&self, id: AlertId) -> Option<&Change> {
        Some(&*self.alerts.get(&id)?.change).filter(|change| change.state.is_firing())
    }

    /// The posting of an alert, and when the alert resolves unless it is posted again.
    pub(crate) fn posting(&self, id: AlertId) -> Option<(Arc<Posting>, i64)> {
        let lease = self.postings.leases.get(&id)?;
        Some((Arc::clone(&lease.posting), lease.ends_at))
    }

    pub(crate) fn generator_urls<'a>(
        &self,
        ids: impl Iterator<Item = &'a AlertId>,
    ) -> GeneratorUrls {
        GeneratorUrls(
            ids.filter_map(|id| Some((*id, self.posting(*id)?.0)))
                .collect(),
        )
    }

    /// Converts a record of the last step to its stored form, adding a posted alert's `Posting`.
    pub(crate) fn stored(&self, record: Record) -> Stored {
        match &record {
            Record::Alert(id, Some(alert)) if alert.topic_id == TOPIC_ID => match self.posting(*id)
            {
                Some((posting, _)) => Stored {
                    record,
                    posting: Some(Posting::clone(&posting)),
                },
                // The alert was removed later in the same step, so write a tombstone.
                None => Record::Alert(*id, None).into(),
            },
            _ => record.into(),
        }
    }

    pub(crate) fn replay(&mut self, Stored { record, posting }: Stored) {
        if let (Record::Alert(id, Some(_)), Some(posting)) = (&record, posting) {
            self.postings.leases.insert(*id, Lease::new(posting));
        }
        self.apply(record);
    }
}
