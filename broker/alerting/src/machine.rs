//! The notifier's [`State`] as a coordinator: requests come in, and messages leave once what they
//! rest on is committed.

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

/// A mailbox does not keep the notifier alive.
pub type Mailbox = mpsc::WeakSender<Envelope<NotifierMachine>>;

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
    /// Dismisses the alerts that match, in somebody's name.
    Dismiss(Vec<Matcher>, String),
    /// Its reply is [`Reply::Done`], once its records are committed.
    Call(Call),
}

/// Gets the state and the time.
type Call = Box<dyn FnOnce(&mut State, i64) -> Step + Send>;

impl Request {
    /// The result counts only once the request has its reply.
    pub fn call<T: Send + 'static>(
        decide: impl FnOnce(&mut State, i64) -> (Step, T) + Send + 'static,
    ) -> (Request, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let call = move |state: &mut State, now_ms| {
            let (step, result) = decide(state, now_ms);
            // The caller may have left.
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
    /// With the [`Event::Backfilled`] of each alert topic.
    Positions(BTreeMap<Place, i64>, BTreeMap<Uuid, i64>),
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

pub enum Effect {
    Send(Delivery),
    /// Changes that no alert topic has, each with its topic, for the history.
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
