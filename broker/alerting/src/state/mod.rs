//! The notifier's state machine, which decides which notifications to send to which receivers.
//!
//! [`State::step`] takes an event and returns records for the log and messages to send. It changes
//! the state only through these records ([`State::apply`]), so that replaying the log restores the
//! same state. A message may be sent only after its step's records are committed, so a deposed
//! leader that is unaware of it sends none.
//!
//! Messages are not queued. Each is built from the current state when it is due, and again for each
//! retry. Concurrent messages are limited per receiver, so one receiver cannot block others.

mod admission;
mod dismissals;
mod events;
mod groups;
mod intake;
mod postings;
mod routes;
mod sending;
mod silences;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::alert::{AlertId, Change};
use super::due::{NEVER, NotifiedAlerts};
use super::health::{Feedback, ReceiverState};
use super::incident::Past;
use super::legacy::LegacyIds;
use super::policy::{Manner, Policy};
use super::posted::GeneratorUrls;
use super::records::{Alert, GroupKey, Place, Record};
use super::routing::Routing;
use super::silence::Silence;
pub use admission::ALERTS_MAX;
use admission::{Admission, DETAILED_BYTES_MAX};
use postings::Postings;
use routes::Inhibitions;

/// A new leader sends nothing until it has read the alert topics to their end, as some alerts may
/// have resolved. This is the maximum wait, in case a topic cannot be read.
const CATCH_UP_MS_MAX: i64 = 30_000;

/// The policy of each configured receiver, by name.
pub type Policies = BTreeMap<String, Policy>;

#[derive(Debug)]
pub enum Event {
    /// Alert state changes that were read from an alert topic.
    Read {
        topic: String,
        place: Place,
        next_offset: i64,
        /// Incidents that ended before this time are historical, until the backfill
        /// [ends](Event::Backfilled).
        history_to_ms: Option<i64>,
        /// The minimum event time of the source records that arrived during the backfill.
        arrived_from_ms: Option<i64>,
        changes: Vec<Change>,
    },
    /// A change that the notifier has raised itself. It may also appear in its alert topic.
    Raised {
        topic: String,
        topic_id: Uuid,
        change: Box<Change>,
    },
    /// An alert topic has been read past the backfill whose history ends at this time.
    Backfilled(Uuid, i64),
    /// All alert topics have been read to their end.
    CaughtUp,
    /// The ids of all existing alert topics. The alerts of any other topic are resolved.
    Topics(BTreeSet<Uuid>),
    Policies(Arc<Policies>),
    Sent(Outcome),
    /// Like [`Event::Sent`], with extra feedback from the receiver, such as a retry delay.
    Attempted(Outcome, Feedback),
    /// A test notification has reached this receiver.
    TestPassed(String),
    Silence(Silence),
    EndSilence(u64),
    /// Time has passed.
    Tick,
}

/// The output of one step: records to append to the log, and messages to send.
#[derive(Debug, Default)]
pub struct Step {
    pub records: Vec<Record>,
    pub deliveries: Vec<Delivery>,
}

/// A message to be sent.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub group: GroupKey,
    /// The time of the attempt, which also identifies it.
    pub tried_at: i64,
    pub content: Content,
    /// The alerts to report, with firing alerts first.
    pub alerts: Vec<Reported>,
    pub generator_urls: GeneratorUrls,
}

/// The ids of the alerts in a message. Each list is sorted.
#[derive(Debug, Clone, Default)]
pub struct Content {
    pub firing: Vec<AlertId>,
    pub over: Vec<AlertId>,
    /// The alerts in `firing` that no earlier attempt can have delivered.
    pub new: Vec<AlertId>,
    /// The alerts in `over` that were definitely delivered as firing before.
    pub known: Vec<AlertId>,
    /// The number of events that the message counts but does not list.
    pub left_out: usize,
}

#[derive(Debug, Clone)]
pub struct Reported {
    pub change: Arc<Change>,
    pub is_firing: bool,
}

/// The result of a [`Delivery`].
#[derive(Debug)]
pub struct Outcome {
    pub group: GroupKey,
    pub tried_at: i64,
    pub content: Content,
    pub result: Result<(), Failure>,
}

/// A failed or unconfirmed delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub reason: String,
    /// Whether the message may have been delivered despite the error.
    pub is_doubtful: bool,
}

/// A group of alerts that are sent to one receiver in the same messages.
#[derive(Debug, Default)]
pub(super) struct Group {
    members: BTreeSet<AlertId>,
    pub(super) notified: NotifiedAlerts,
    pub(super) due_at: i64,
}

/// The notifier's state machine. All times are in milliseconds since the epoch.
#[derive(Debug)]
pub struct State {
    pub(super) policies: Arc<Policies>,
    /// Changes only in [`State::reload`].
    pub(super) routing: Arc<Routing>,
    inhibitions: Inhibitions,
    pub(super) alerts: BTreeMap<AlertId, Alert>,
    pub(super) admission: Admission,
    /// Whether the warning that alerts lose their details has been logged.
    has_shortened: bool,
    legacy_ids: LegacyIds,
    postings: Postings,
    /// Changes that are in no alert topic and have yet to be added to the history, with their
    /// topics.
    pub(super) own_changes: Vec<(String, Arc<Change>)>,
    /// How many alerts have each fingerprint.
    fingerprints: BTreeMap<String, usize>,
    dismissed: BTreeMap<AlertId, Alert>,
    pub(super) backfilled: BTreeMap<Uuid, i64>,
    /// The change that ended each unnotified incident, as its alert may change again before
    /// sending.
    incidents: BTreeMap<AlertId, Change>,
    /// Unnotified incidents that Alertmanagers get as firing, for [`incident::HELD_MS`].
    held_incidents: BTreeMap<AlertId, Arc<Change>>,
    pub(super) silences: BTreeMap<u64, Silence>,
    /// Silences that began up to this time have been applied to the groups.
    silences_begun_to: i64,
    pub(super) groups: BTreeMap<GroupKey, Group>,
    /// For each alert, the groups whose receivers must be notified when it resolves. The alert may
    /// have left such a group, because its rule or the routes have changed.
    awaited_by: BTreeMap<AlertId, Vec<Arc<GroupKey>>>,
    /// Alerts to check for removal, because they may be resolved and in no group that removes them.
    strays: BTreeSet<AlertId>,
    pub(super) sent: BTreeMap<String, i64>,
    pub(super) receiver_states: BTreeMap<String, ReceiverState>,
    positions: BTreeMap<Place, i64>,
    /// The in-flight message of each group, with the time of the attempt.
    sending: BTreeMap<GroupKey, i64>,
    /// Groups that have changed since their due time was last computed.
    changed: BTreeSet<GroupKey>,
    /// No messages are sent before this time, while a new leader catches up.
    held_until: i64,
    next_due: i64,
    /// The unconfigured receivers for which a warning has been logged.
    reported: BTreeSet<String>,
    /// Prevents the deletion of expired silences while the broker's clock may be wrong.
    pub(super) keeps_silences: bool,
}

impl State {
    pub fn new(policies: Arc<Policies>) -> State {
        State::with_routing(policies, Arc::default())
    }

    pub(crate) fn with_routing(policies: Arc<Policies>, routing: Arc<Routing>) -> State {
        State {
            policies,
            routing,
            inhibitions: Inhibitions::default(),
            awaited_by: BTreeMap::new(),
            strays: BTreeSet::new(),
            alerts: BTreeMap::new(),
            admission: Admission::default(),
            has_shortened: false,
            legacy_ids: LegacyIds::default(),
            postings: Postings::default(),
            own_changes: Vec::new(),
            fingerprints: BTreeMap::new(),
            dismissed: BTreeMap::new(),
            backfilled: BTreeMap::new(),
            incidents: BTreeMap::new(),
            held_incidents: BTreeMap::new(),
            silences: BTreeMap::new(),
            silences_begun_to: i64::MIN,
            groups: BTreeMap::new(),
            sent: BTreeMap::new(),
            receiver_states: BTreeMap::new(),
            positions: BTreeMap::new(),
            sending: BTreeMap::new(),
            changed: BTreeSet::new(),
            held_until: i64::MIN,
            next_due: NEVER,
            reported: BTreeSet::new(),
            keeps_silences: false,
        }
    }

    /// Prepares a new leader's state. Call this once after replaying the log.
    pub fn begin(&mut self, now_ms: i64) {
        self.held_until = now_ms + CATCH_UP_MS_MAX;
        self.next_due = self.held_until;
        self.grant_grace(now_ms);
        let posted = self
            .postings
            .leases
            .keys()
            .filter_map(|id| self.alerts.get(id));
        self.own_changes = posted.map(Alert::for_history).collect();
    }

    /// When the next [`Event::Tick`] is needed.
    pub fn next_due(&self) -> i64 {
        self.next_due
    }

    /// The offset at which reading resumes in each alert topic partition.
    pub fn positions(&self) -> &BTreeMap<Place, i64> {
        &self.positions
    }

    /// Applies a record to the state, either from the current step or during log replay.
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::Alert(id, alert) => {
                self.note_for_inhibition(id, alert.as_ref());
                let awaiting = Vec::from_iter(self.awaiting(id).cloned());
                self.changed.extend(awaiting);
                if let Some(before) = self.alerts.remove(&id) {
                    self.admission.remove(&before);
                    let fingerprint = before.change.fingerprint();
                    let others = self.fingerprints.get(&fingerprint).map(|count| count - 1);
                    set(
                        &mut self.fingerprints,
                        fingerprint,
                        others.filter(|it| *it > 0),
                    );
                    for key in self.groups_of(&before.change) {
                        let group = self.groups.entry(key.clone()).or_default();
                        group.members.remove(&id);
                        self.changed.insert(key);
                    }
                }
                if let Some(alert) = alert {
                    for key in self.groups_of(&alert.change) {
                        let group = self.groups.entry(key.clone()).or_default();
                        group.members.insert(id);
                        self.changed.insert(key);
                    }
                    self.admission.add(id, &alert);
                    *self
                        .fingerprints
                        .entry(alert.change.fingerprint())
                        .or_default() += 1;
                    self.legacy_ids.insert(id, &alert);
                    self.alerts.insert(id, alert);
                    self.strays.insert(id);
                } else {
                    self.strays.remove(&id);
                    self.legacy_ids.remove(id);
                    self.postings.leases.remove(&id);
                    self.incidents.remove(&id);
                    self.held_incidents.remove(&id);
                }
            }
            Record::Notified(key, notified) => {
                let notified = notified.unwrap_or_default();
                self.index_awaited(&key, &notified);
                self.groups.entry(key.clone()).or_default().notified = notified;
                self.changed.insert(key);
            }
            Record::Position(place, offset) => set(&mut self.positions, place, offset),
            Record::Silence(id, silence) => {
                set(&mut self.silences, id, silence);
                self.changed.extend(self.groups.keys().cloned());
            }
            Record::Sent(receiver, at) => set(&mut self.sent, receiver, at),
            Record::Backfilled(topic, to_ms) => set(&mut self.backfilled, topic, to_ms),
            Record::Dismissed(id, alert) => set(&mut self.dismissed, id, alert),
        }
    }

    /// Switches to the policies and routing of a changed receivers file.
    pub(crate) fn reload(
        &mut self,
        policies: Policies,
        routing: Arc<Routing>,
        now_ms: i64,
    ) -> Step {
        self.routing = routing;
        self.index_sources();
        self.step(Event::Policies(Arc::new(policies)), now_ms)
    }

    pub fn step(&mut self, event: Event, now_ms: i64) -> Step {
        self.step_with(now_ms, |state, step| state.react(event, now_ms, step))
    }

    fn react(&mut self, event: Event, now_ms: i64, step: &mut Step) {
        match event {
            Event::Read {
                topic,
                place,
                next_offset,
                history_to_ms,
                arrived_from_ms,
                changes,
            } => {
                let ended = self.backfilled.get(&place.topic).copied();
                let past = history_to_ms.filter(|it| ended < Some(*it));
                let past = past.map(|to_ms| Past {
                    to_ms,
                    arrived_from_ms,
                });
                let times = (past, now_ms);
                let (events, changes) = changes.into_iter().partition(|it| it.is_event);
                self.take((&topic, place.topic), changes, times, step);
                self.take_events((&topic, place.topic), events, times, step);
                self.write(Record::Position(place, Some(next_offset)), step);
            }
            Event::Raised {
                topic,
                topic_id,
                change,
            } => self.take((&topic, topic_id), vec![*change], (None, now_ms), step),
            Event::Backfilled(topic, to_ms) => {
                self.write(Record::Backfilled(topic, Some(to_ms)), step)
            }
            Event::CaughtUp => {
                self.held_until = i64::MIN;
                // Add the dismissals to the history, which has just reread these alerts as firing.
                (self.own_changes).extend(self.dismissed.values().map(Alert::for_history));
            }
            Event::Topics(topics) => self.keep_topics(&topics, now_ms, step),
            Event::Policies(policies) => self.set_policies(policies),
            Event::Sent(outcome) => self.attempted(outcome, Feedback::default(), now_ms, step),
            Event::Attempted(outcome, feedback) => {
                self.attempted(outcome, feedback, now_ms, step);
            }
            Event::TestPassed(receiver) => self.recover(&receiver),
            Event::Silence(silence) => {
                let id = self.next_silence_id();
                self.write(Record::Silence(id, Some(silence)), step);
            }
            Event::EndSilence(id) => {
                if let Some(silence) = self.silences.get(&id) {
                    let ended = Silence {
                        ends_at: silence.ends_at.min(now_ms),
                        ..silence.clone()
                    };
                    self.write(Record::Silence(id, Some(ended)), step);
                }
            }
            Event::Tick => self.forget_silences(now_ms, step),
        }
    }

    /// Runs one step: applies `change`, then expires posted alerts and builds the due messages.
    fn step_with(&mut self, now_ms: i64, change: impl FnOnce(&mut State, &mut Step)) -> Step {
        let mut step = Step::default();
        if now_ms < self.silences_begun_to {
            self.set_back(self.silences_begun_to - now_ms);
        }
        // Catch up on records replayed from the log or a standby since the last step.
        self.update_inhibitions(now_ms);
        self.begin_silences(now_ms);
        change(self, &mut step);
        self.expire_posted(now_ms, &mut step);
        self.update_inhibitions(now_ms);
        self.look_at_changed(now_ms, &mut step);
        if now_ms >= self.held_until {
            self.send_due(now_ms, &mut step);
            self.look_at_changed(now_ms, &mut step);
        }
        let waiting = self.groups.iter();
        let waiting = waiting.filter(|(key, _)| self.has_room(key, now_ms));
        let next_due = waiting
            .map(|(key, group)| group.due_at.max(self.paused_until(key)))
            .min();
        let next_due = next_due
            .unwrap_or(NEVER)
            .min(self.next_silence_start(now_ms));
        self.next_due = next_due
            .max(self.held_until)
            .min(self.postings.next_check.unwrap_or(NEVER));
        step
    }

    /// Shifts deadlines back by `by_ms` after the clock has jumped backwards.
    fn set_back(&mut self, by_ms: i64) {
        let receivers = self.receiver_states.values_mut();
        let pauses = receivers.filter_map(|it| it.paused_until.as_mut());
        for at_ms in pauses
            .chain(&mut self.postings.next_check)
            .chain([&mut self.held_until])
        {
            *at_ms = at_ms.saturating_sub(by_ms);
        }
        self.changed.extend(self.groups.keys().cloned());
    }

    /// Returns the whole state as records, with which to rewrite the log.
    pub fn all_records(&self) -> Vec<Record> {
        let alerts = self.alerts.iter();
        let alerts = alerts.map(|(id, alert)| Record::Alert(*id, Some(alert.clone())));
        let notified = self.groups.iter().filter_map(|(key, group)| {
            let notified = match self.manner(key)? {
                Manner::Messages => group.notified.clone(),
                Manner::Refreshed => group.notified.awaited(),
                Manner::Discarded => return None,
            };
            (notified != NotifiedAlerts::default())
                .then(|| Record::Notified(key.clone(), Some(notified)))
        });
        let silences = self.silences.iter();
        let silences = silences.map(|(id, silence)| Record::Silence(*id, Some(silence.clone())));
        let sent = self.sent.iter();
        let sent = sent.map(|(receiver, at)| Record::Sent(receiver.clone(), Some(*at)));
        let positions = self.positions.iter();
        // Write the positions last, so that the topics are reread if the rewrite is cut short.
        let positions = positions.map(|(place, offset)| Record::Position(*place, Some(*offset)));
        let backfilled = self.backfilled.iter();
        let backfilled = backfilled.map(|(topic, to_ms)| Record::Backfilled(*topic, Some(*to_ms)));
        let dismissed = self.dismissed.iter();
        let dismissed = dismissed.map(|(id, alert)| Record::Dismissed(*id, Some(alert.clone())));
        let records = alerts.chain(notified).chain(silences).chain(sent);
        let records = records.chain(backfilled).chain(dismissed);
        records.chain(positions).collect()
    }

    fn write(&mut self, record: Record, step: &mut Step) {
        self.apply(record.clone());
        step.records.push(record);
    }

    fn manner(&self, key: &GroupKey) -> Option<Manner> {
        Some(self.policies.get(&key.receiver)?.manner)
    }

    fn set_policies(&mut self, policies: Arc<Policies>) {
        self.policies = policies;
        self.reported.clear();
        self.receiver_states.retain(|name, receiver| {
            // Cancel any pause, because the receiver's address may have changed.
            receiver.paused_until = None;
            self.policies.contains_key(name)
        });
        for group in self.groups.values_mut() {
            group.members.clear();
        }
        let alerts: Vec<(AlertId, Arc<Change>)> = self
            .alerts
            .iter()
            .map(|(id, alert)| (*id, Arc::clone(&alert.change)))
            .collect();
        for (id, change) in alerts {
            self.report_missing(&change);
            self.strays.insert(id);
            for key in self.groups_of(&change) {
                self.groups.entry(key).or_default().members.insert(id);
            }
        }
        self.changed.extend(self.groups.keys().cloned());
    }

    fn set_notified(&mut self, key: GroupKey, notified: NotifiedAlerts, step: &mut Step) {
        let is_needed = !notified.is_empty() || self.manner(&key) == Some(Manner::Refreshed);
        if self.manner(&key) == Some(Manner::Refreshed) {
            let (before, awaited) = (self.groups.get(&key), notified.awaited());
            if before.map(|it| it.notified.awaited()).unwrap_or_default() != awaited {
                let awaited = Some(awaited).filter(|it| !it.is_empty());
                step.records.push(Record::Notified(key.clone(), awaited));
            }
        }
        let record = Record::Notified(key.clone(), is_needed.then_some(notified));
        self.write_for(&key, record, step);
    }

    /// Writes a record about a group. For an Alertmanager, the log has only
    /// [`NotifiedAlerts::awaited`]: after a change of leader it gets all alerts again, also
    /// inhibited ones that it already has.
    fn write_for(&mut self, key: &GroupKey, record: Record, step: &mut Step) {
        match self.manner(key) {
            Some(Manner::Refreshed) => self.apply(record),
            _ => self.write(record, step),
        }
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}
