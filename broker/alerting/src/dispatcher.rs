//! The coordinator that a broker runs: [`NotifierMachine`], and what posted alerts add to its
//! requests, records and deliveries. Those types are released, and cannot grow.

use std::sync::Arc;

use streamgauge_coordinators::coordinator::machine::{Decision, DecisionOf, Entry, Machine, Token};
use streamgauge_coordinators::coordinator::runtime::Envelope;
use streamgauge_process::clock;
use tokio::sync::{mpsc, oneshot};

use super::alert::Change;
use super::machine::{NotifierMachine, Reply, Request, decided};
use super::posted::GeneratorUrls;
use super::records::Stored;
use super::state::{Delivery, State, Step};

/// A mailbox does not keep the notifier alive.
pub type Mailbox<M = Dispatcher> = mpsc::WeakSender<Envelope<M>>;

pub struct Dispatcher(NotifierMachine);

pub enum Command {
    Request(Box<Request>),
    /// A call's reply is [`Reply::Done`], once its records are committed.
    Call(Call),
}

/// Gets the state and the time.
type Call = Box<dyn FnOnce(&mut State, i64) -> Step + Send>;

pub enum Effect {
    Send(Outgoing),
    /// Changes of posted alerts, for the history.
    Note(Vec<Arc<Change>>),
}

pub struct Outgoing {
    pub delivery: Delivery,
    pub generator_urls: GeneratorUrls,
}

impl From<Request> for Command {
    fn from(request: Request) -> Command {
        Command::Request(Box::new(request))
    }
}

impl Machine for Dispatcher {
    const NAME: &'static str = NotifierMachine::NAME;
    type Settings = <NotifierMachine as Machine>::Settings;
    type Request = Command;
    type Reply = Reply;
    type Record = Stored;
    type Effect = Effect;

    fn new(receivers: Self::Settings, now_ms: i64) -> Self {
        Dispatcher(NotifierMachine::new(receivers, now_ms))
    }

    fn replay(&mut self, entry: Entry<Stored>, _now_ms: i64) {
        if let Entry::Record(stored) = entry {
            self.0.state.replay(stored);
        }
    }

    fn loaded(&mut self, now_ms: i64) -> DecisionOf<Self> {
        let decision = self.0.loaded(now_ms);
        self.completed(decision)
    }

    fn handle(&mut self, command: Command, token: Token, now_ms: i64) -> DecisionOf<Self> {
        self.0.state.keeps_silences = !clock::may_expire();
        let decision = match command {
            Command::Request(request) => self.0.handle(*request, token, now_ms),
            Command::Call(call) => Decision {
                replies: vec![(token, Reply::Done)],
                ..decided(call(&mut self.0.state, now_ms))
            },
        };
        self.completed(decision)
    }

    fn tick(&mut self, now_ms: i64) -> DecisionOf<Self> {
        self.0.state.keeps_silences = !clock::may_expire();
        let decision = self.0.tick(now_ms);
        self.completed(decision)
    }

    fn next_deadline(&self) -> i64 {
        self.0.next_deadline()
    }

    fn waits_for_loading(_command: &Command) -> bool {
        true
    }
}

impl Dispatcher {
    fn completed(&mut self, decision: DecisionOf<NotifierMachine>) -> DecisionOf<Self> {
        let changes = std::mem::take(&mut self.0.state.posted_changes);
        let note = (!changes.is_empty()).then_some(Effect::Note(changes));
        let state = &self.0.state;
        let messages = decision.effects.into_iter().map(|delivery| {
            let ids = delivery.content.firing.iter().chain(&delivery.content.over);
            Effect::Send(Outgoing {
                generator_urls: state.generator_urls(ids),
                delivery,
            })
        });
        Decision {
            records: Vec::from_iter(decision.records.into_iter().map(|it| state.stored(it))),
            replies: decision.replies,
            effects: note.into_iter().chain(messages).collect(),
            append: decision.append,
        }
    }
}

/// The result counts only once the command has its reply.
pub fn command<T: Send + 'static>(
    decide: impl FnOnce(&mut State, i64) -> (Step, T) + Send + 'static,
) -> (Command, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let call = move |state: &mut State, now_ms| {
        let (step, result) = decide(state, now_ms);
        // The caller may have left.
        drop(sender.send(result));
        step
    };
    (Command::Call(Box::new(call)), receiver)
}
