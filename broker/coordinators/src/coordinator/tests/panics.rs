//! A coordinator whose machine panics.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_protocol::error::ErrorCode;

use super::memory_log::MemoryLog;
use crate::coordinator::coordinators::Coordinators;
use crate::coordinator::machine::{
    Decision, DecisionOf, Entry, LogRecord, Machine, RecordError, Token,
};
use crate::coordinator::runtime::RuntimeSettings;

/// Adds up what it is sent, and panics on 13 and on a logged 17.
struct Adder {
    sum: i64,
}

struct Number(i64);

impl LogRecord for Number {
    fn encode_key(&self) -> Bytes {
        Bytes::from_static(b"number")
    }

    fn encode_value(&self) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&self.0.to_be_bytes()))
    }

    fn decode(_: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        Ok(value
            .and_then(|value| value.try_into().ok())
            .map(|bytes| Number(i64::from_be_bytes(bytes))))
    }
}

impl Machine for Adder {
    const NAME: &'static str = "adder";
    type Settings = ();
    type Request = i64;
    type Reply = i64;
    type Record = Number;
    type Effect = ();

    fn new((): (), _: i64) -> Self {
        Self { sum: 0 }
    }

    fn replay(&mut self, entry: Entry<Number>, _: i64) {
        if let Entry::Record(Number(number)) = entry {
            assert_ne!(number, 17, "an unlucky record");
            self.sum += number;
        }
    }

    fn handle(&mut self, number: i64, token: Token, _: i64) -> DecisionOf<Self> {
        self.sum += number;
        assert_ne!(number, 13, "an unlucky request");
        Decision {
            records: vec![Number(number)],
            ..Decision::reply(token, self.sum)
        }
    }

    fn tick(&mut self, _: i64) -> DecisionOf<Self> {
        Decision::default()
    }

    fn next_deadline(&self) -> i64 {
        i64::MAX
    }

    fn waits_for_loading(_: &i64) -> bool {
        true
    }
}

fn adder(log: &Arc<MemoryLog>) -> Coordinators<Adder> {
    let settings = RuntimeSettings {
        append_bytes_max: 1024,
        commit_timeout_ms: 1_000,
        mailbox_requests_max: 10,
    };
    let coordinators = Coordinators::new(settings, Arc::new(|| 1_000), 1);
    coordinators.become_leader(0, log.clone(), (), |_| Box::new(|()| {}));
    coordinators
}

#[tokio::test(start_paused = true)]
async fn after_a_panic_the_state_is_that_of_the_log() {
    let adder = adder(&MemoryLog::open());
    assert_eq!(adder.ask(0, 5).await, Ok(5));
    assert_eq!(adder.ask(0, 13).await, Err(ErrorCode::UnknownServerError));
    assert_eq!(adder.ask(0, 2).await, Ok(7), "13 was never written");
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_an_error_only_for_the_request_that_caused_it() {
    let log = MemoryLog::open();
    let adder = adder(&log);
    assert_eq!(adder.ask(0, 5).await, Ok(5));
    let held_back = log.appends.clone().acquire_owned().await.unwrap();
    let ask_the_others = async {
        // The first has been appended by now, and waits for its commit.
        while log.batches().len() < 2 {
            tokio::task::yield_now().await;
        }
        // These are taken up together, in this order.
        tokio::join!(adder.ask(0, 2), adder.ask(0, 13), adder.ask(0, 3))
    };
    let (appended, (before, culprit, after)) = tokio::join!(adder.ask(0, 1), ask_the_others);
    assert_eq!(culprit, Err(ErrorCode::UnknownServerError));
    // Clients send these again. The last one had not been looked at.
    let loading = Err(ErrorCode::CoordinatorLoadInProgress);
    assert_eq!((appended, before), (loading, loading));
    assert_eq!(after, Err(ErrorCode::NotCoordinator));
    drop(held_back);
    assert_eq!(adder.ask(0, 4).await, Ok(10), "1 was written");
}

#[tokio::test(start_paused = true)]
async fn a_log_that_makes_it_panic_leaves_the_partition_without_a_coordinator() {
    let log = MemoryLog::open();
    assert_eq!(adder(&log).ask(0, 17).await, Ok(17));
    let next = adder(&log);
    assert_eq!(next.ask(0, 1).await, Err(ErrorCode::NotCoordinator));
    assert_eq!(next.ask(0, 1).await, Err(ErrorCode::NotCoordinator));
}
