//! The notifier's [`State`] as a coordinator: requests come in, and messages leave once what they
//! rest on is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_coordinators::coordinator::machine::{Decision, DecisionOf, Entry, Machine, Token};
use tokio::sync::watch;
use uuid::Uuid;

use super::alert::Change;
use super::built_in;
use super::overview::{Health, Overview};
use super::receivers::Receivers;
use super::recipients::Recipients;
use super::records::{Place, Record};
use super::silence::{Matched, Silence};
use super::state::{Delivery, Event, State, Step};

#[derive(Debug)]
pub enum Request {
    Event(Event),
    /// Asks where to read the alert topics on.
    Positions,
    Silence(Silence),
    EndSilence(u64),
    /// Asks for so many alerts at most.
    Overview(usize),
    /// Writes everything anew, so that the log before can be deleted.
    WriteAll,
    /// Asks for the alerts of blind rules that fire.
    BlindAlerts,
    /// Asks for the health of the receivers.
    Receivers,
    /// Asks for the state that a standby needs; the built-in alerts come first.
    BuiltIn,
    /// Takes that state back from a standby.
    Adopt(Vec<Record>),
    /// The receivers file has changed.
    Reload,
    /// Asks who would be notified of an alert at a time.
    Preview(Box<Change>, i64),
    /// Asks for all silences, also the expired ones.
    Silences,
    /// Asks for the active alerts that a silence would match.
    Matched(Silence),
}

impl Request {
    /// Stores changes of built-in alerts. Even without any it writes a position, so its reply
    /// proves that the notifier can commit.
    pub(crate) fn built_in_changes(changes: Vec<Change>) -> Request {
        Request::Event(Event::Read {
            topic: built_in::TOPIC.to_owned(),
            place: Place {
                topic: built_in::TOPIC_ID,
                partition: 0,
            },
            next_offset: 0,
            changes,
        })
    }
}

#[derive(Debug)]
pub enum Reply {
    Done,
    Positions(BTreeMap<Place, i64>),
    /// The id of the new silence; `None` if there are too many.
    Silenced(Option<u64>),
    /// Whether there was such a silence.
    Ended(bool),
    Overview(Box<Overview>),
    Recipients(Box<Recipients>),
    BuiltIn(Vec<Record>),
    Receivers(BTreeMap<String, Health>),
    /// By the id of their alert topic.
    BlindAlerts(BTreeMap<Uuid, Vec<Arc<Change>>>),
    Silences(BTreeMap<u64, Silence>),
    Matched(Matched),
}

/// Runs on the broker that leads the partition of the notifier's topic.
pub struct NotifierMachine {
    pub(crate) state: State,
    receivers: watch::Receiver<Arc<Receivers>>,
}

impl Machine for NotifierMachine {
    const NAME: &'static str = "notifier";
    type Settings = watch::Receiver<Arc<Receivers>>;
    type Request = Request;
    type Reply = Reply;
    type Record = Record;
    type Effect = Delivery;

    fn new(receivers: Self::Settings, _now_ms: i64) -> Self {
        let state = receivers.borrow().empty_state();
        Self { state, receivers }
    }

    fn replay(&mut self, entry: Entry<Record>, _now_ms: i64) {
        // The log has no transactions.
        if let Entry::Record(record) = entry {
            self.state.apply(record);
        }
    }

    fn loaded(&mut self, now_ms: i64) -> DecisionOf<Self> {
        self.state.begin(now_ms);
        Decision::default()
    }

    fn handle(&mut self, request: Request, token: Token, now_ms: i64) -> DecisionOf<Self> {
        let state = &mut self.state;
        let (step, reply) = match request {
            Request::BuiltIn => (
                Step::default(),
                Reply::BuiltIn(state.built_in_records(now_ms)),
            ),
            Request::Adopt(records) => (state.adopt(records, now_ms), Reply::Done),
            Request::Event(event) => (state.step(event, now_ms), Reply::Done),
            Request::Reload => {
                let current = Arc::clone(&self.receivers.borrow());
                let (policies, routing) = (current.policies(), Arc::clone(&current.routing));
                (state.reload(policies, routing, now_ms), Reply::Done)
            }
            Request::Preview(change, at_ms) => {
                let recipients = state.recipients(None, &change, at_ms);
                (Step::default(), Reply::Recipients(Box::new(recipients)))
            }
            Request::Positions => {
                let positions = state.positions().clone();
                (Step::default(), Reply::Positions(positions))
            }
            Request::Silence(silence) => {
                let (step, id) = state.add_silence(silence, now_ms);
                (step, Reply::Silenced(id))
            }
            Request::Silences => (
                Step::default(),
                Reply::Silences(state.kept_silences(now_ms)),
            ),
            Request::Matched(silence) => {
                (Step::default(), Reply::Matched(state.matched_by(&silence)))
            }
            Request::EndSilence(id) => {
                let is_there = state.silences.get(&id);
                let is_there = is_there.is_some_and(|silence| now_ms < silence.ends_at);
                let step = state.step(Event::EndSilence(id), now_ms);
                (step, Reply::Ended(is_there))
            }
            Request::Overview(alerts_max) => {
                let overview = state.overview(alerts_max, now_ms);
                (Step::default(), Reply::Overview(Box::new(overview)))
            }
            Request::BlindAlerts => (Step::default(), Reply::BlindAlerts(state.blind_alerts())),
            Request::Receivers => (Step::default(), Reply::Receivers(state.receivers(now_ms))),
            Request::WriteAll => {
                let step = Step {
                    records: state.all_records(),
                    deliveries: Vec::new(),
                };
                (step, Reply::Done)
            }
        };
        Decision {
            replies: vec![(token, reply)],
            ..decided(step)
        }
    }

    fn tick(&mut self, now_ms: i64) -> DecisionOf<Self> {
        decided(self.state.step(Event::Tick, now_ms))
    }

    fn next_deadline(&self) -> i64 {
        self.state.next_due()
    }

    fn waits_for_loading(_request: &Request) -> bool {
        true
    }
}

pub(crate) fn decided(step: Step) -> DecisionOf<NotifierMachine> {
    Decision {
        records: step.records,
        effects: step.deliveries,
        ..Decision::default()
    }
}
