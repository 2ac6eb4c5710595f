//! A notifier without a log, for the built-in alerts while the real one is down.

use std::sync::{Arc, Mutex, PoisonError};

use streamgauge_coordinators::coordinator::machine::{Entry, Machine};
use streamgauge_process::clock;
use tokio::sync::watch;

use crate::delivery::{self, Unfinished};
use crate::machine::{Effect, NotifierMachine, Reply, Request};
use crate::receivers::Receivers;
use crate::records::Record;

/// An in-memory notifier. It has no timer, so due notifications are sent on the next request.
pub struct Standby {
    machine: Mutex<NotifierMachine>,
    receivers: Mutex<watch::Receiver<Arc<Receivers>>>,
    unfinished: Unfinished,
}

impl Standby {
    /// Starts a standby from the `records` that the notifier last shared.
    pub fn start(receivers: watch::Receiver<Arc<Receivers>>, records: Vec<Record>) -> Arc<Standby> {
        let now_ms = clock::now_ms();
        let mut machine = NotifierMachine::new(receivers.clone(), now_ms);
        for record in records {
            machine.replay(Entry::Record(record.into()), now_ms);
        }
        Arc::new(Standby {
            machine: Mutex::new(machine),
            receivers: Mutex::new(receivers),
            unfinished: Unfinished::default(),
        })
    }

    pub fn ask(self: &Arc<Self>, request: Request) -> Reply {
        let mut following = self
            .receivers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let has_changed = following.has_changed().unwrap_or(false);
        let receivers = Arc::clone(&following.borrow_and_update());
        let reload = has_changed.then_some(Request::Reload);
        let mut machine = self.machine.lock().unwrap_or_else(PoisonError::into_inner);
        let mut last_reply = None;
        for request in reload.into_iter().chain([request]) {
            let mut decision = machine.handle(request, 0, clock::now_ms());
            last_reply = decision.replies.pop();
            for effect in decision.effects {
                let Effect::Send(delivery) = effect else {
                    continue;
                };
                let unfinished = self.unfinished.clone();
                let sending = delivery::send(delivery, Arc::clone(&receivers), unfinished);
                let standby = Arc::downgrade(self);
                drop(tokio::spawn(async move {
                    let report = sending.await;
                    if let Some(standby) = standby.upgrade() {
                        standby.ask(report());
                    }
                }));
            }
        }
        last_reply.map_or(Reply::Done, |(_, reply)| reply)
    }
}
