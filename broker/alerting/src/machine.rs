//! The notifier's [`State`] as a coordinator. It handles requests, and sends a message only once
//! the records that it depends on are committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_coordinators::coordinator::machine::{Decision, DecisionOf, Entry, Machine, Token};
use streamgauge_coordinators::coordinator::runtime::Envelope;
use streamgauge_process::clock;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::alert::Change;
use super::built_in;
use super::matcher::Matcher;
use super::overview::{Health, Overview};
use super::receivers::Receivers;
use super::recipients::Recipients;
use super::records::{Place, Record, Stored};
use super::silence::{Matched, Silence};
use super::state::{Delivery, Event, State, Step};

/// A weak sender of requests to the notifier, which does not keep the notifier alive.
pub type Mailbox = mpsc::WeakSender<Envelope<NotifierMachine>>;

pub enum Request {
    Event(Event),
    /// Requests the offsets from which to continue reading the alert topics.
    Positions,
    Silence(Silence),
    EndSilence(u64),
    /// Requests an overview with at most this many alerts.
    Overview(usize),
    /// Rewrites the whole state, so that the earlier log can be deleted.
    WriteAll,
    /// Requests the firing alerts about blind rules.
    BlindAlerts,
    /// Asks for the health of the receivers.
    Receivers,
    /// Asks for the state that a standby needs; the built-in alerts come first.
    BuiltIn,
    /// Merges the built-in state back from a standby.
    Adopt(Vec<Record>),
    /// The receivers file has changed.
    Reload,
    /// Asks who would be notified of an alert at a time.
    Preview(Box<Change>, i64),
    /// Asks for all silences, also the expired ones.
    Silences,
    /// Asks for the active alerts that a silence would match.
    Matched(Silence),
    /// Dismisses the matching alerts. The string names who dismissed them.
    Dismiss(Vec<Matcher>, String),
    /// Runs a function on the state. The reply is [`Reply::Done`], once its records are committed.
    Call(Call),
}

/// A function that is called with the state and the current time in milliseconds.
type Call = Box<dyn FnOnce(&mut State, i64) -> Step + Send>;

impl Request {
    /// Wraps `decide` in a request, and returns a receiver for its result. The result is valid only
    /// once the request has its reply.
    pub fn call<T: Send + 'static>(
        decide: impl FnOnce(&mut State, i64) -> (Step, T) + Send + 'static,
    ) -> (Request, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let call = move |state: &mut State, now_ms| {
            let (step, result) = decide(state, now_ms);
            // Ignore the error if the caller has dropped the receiver.
            drop(sender.send(result));
            step
        };
        (Request::Call(Box::new(call)), receiver)
    }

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
            history_to_ms: None,
            arrived_from_ms: None,
            changes,
        })
    }
}

#[derive(Debug)]
pub enum Reply {
    Done,
    /// The read positions, and the time of each alert topic's last [`Event::Backfilled`].
    Positions(BTreeMap<Place, i64>, BTreeMap<Uuid, i64>),
    /// The id of the new silence; `None` if there are too many.
    Silenced(Option<u64>),
    /// Whether the silence existed and had not ended yet.
    Ended(bool),
    Overview(Box<Overview>),
    Recipients(Box<Recipients>),
    BuiltIn(Vec<Record>),
    Receivers(BTreeMap<String, Health>),
    /// The firing alerts about blind rules, by the id of their alert topic.
    BlindAlerts(BTreeMap<Uuid, Vec<Arc<Change>>>),
    Silences(BTreeMap<u64, Silence>),
    Matched(Matched),
}

pub enum Effect {
    Send(Delivery),
    /// Adds changes that are in no alert topic to the history, each with its topic's name.
    Note(Vec<(String, Arc<Change>)>),
}

/// Runs on the broker that leads the partition of the notifier's topic.
pub struct NotifierMachine {
    state: State,
    receivers: watch::Receiver<Arc<Receivers>>,
}

impl Machine for NotifierMachine {
    const NAME: &'static str = "notifier";
    type Settings = watch::Receiver<Arc<Receivers>>;
    type Request = Request;
    type Reply = Reply;
    type Record = Stored;
    type Effect = Effect;

    fn new(receivers: Self::Settings, _now_ms: i64) -> Self {
        let state = receivers.borrow().empty_state();
        Self { state, receivers }
    }

    fn replay(&mut self, entry: Entry<Stored>, _now_ms: i64) {
        // The log has no transactions.
        if let Entry::Record(record) = entry {
            self.state.replay(record);
        }
    }

    fn loaded(&mut self, now_ms: i64) -> DecisionOf<Self> {
        self.state.begin(now_ms);
        self.decided(Step::default())
    }

    fn handle(&mut self, request: Request, token: Token, now_ms: i64) -> DecisionOf<Self> {
        let state = &mut self.state;
        state.keeps_silences = !clock::may_expire();
        let (step, reply) = match request {
            Request::Call(call) => (call(state, now_ms), Reply::Done),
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
                (
                    Step::default(),
                    Reply::Positions(positions, state.backfilled.clone()),
                )
            }
            Request::Silence(silence) => {
                let (step, id) = state.add_silence(silence, now_ms);
                (step, Reply::Silenced(id))
            }
            Request::Dismiss(matchers, by) => {
                let (step, dismissed) = state.dismiss(&matchers, &by, now_ms);
                (step, Reply::Matched(dismissed))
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
            ..self.decided(step)
        }
    }

    fn tick(&mut self, now_ms: i64) -> DecisionOf<Self> {
        self.state.keeps_silences = !clock::may_expire();
        let step = self.state.step(Event::Tick, now_ms);
        self.decided(step)
    }

    fn next_deadline(&self) -> i64 {
        self.state.next_due()
    }

    fn waits_for_loading(_request: &Request) -> bool {
        true
    }
}

impl NotifierMachine {
    fn decided(&mut self, step: Step) -> DecisionOf<Self> {
        let changes = std::mem::take(&mut self.state.own_changes);
        let note = (!changes.is_empty()).then_some(Effect::Note(changes));
        let messages = step.deliveries.into_iter().map(Effect::Send);
        Decision {
            records: Vec::from_iter(step.records.into_iter().map(|it| self.state.stored(it))),
            effects: note.into_iter().chain(messages).collect(),
            ..Decision::default()
        }
    }
}
