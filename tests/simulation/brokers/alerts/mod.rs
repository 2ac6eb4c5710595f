//! A scenario of its own: an operator breaks a pipeline that ends in alert rules and repairs it,
//! while brokers fail. [`model`] checks what the receiver hears. Only the sending is simulated.

mod faults;

mod model;
mod pipeline;
pub mod routing;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_alerting::receivers::Receivers;
use streamgauge_alerting::state::{Delivery, Failure};
use streamgauge_tests::random::Random;

use crate::client::Client;
use crate::host::{self, sleep_ms};
use crate::tally::Ended;
use crate::world::World;
use faults::FAULTS;
use model::Model;
use pipeline::{Pipeline, Producer, SOURCE};

/// These seeds have each fault once.
pub const SEEDS: u64 = FAULTS.len() as u64;

pub const RECEIVERS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/simulation/brokers/alerts/receivers.yaml"
);

/// A notifier that moves to a broker with a slower clock waits for the difference, so the bound of
/// the model needs clocks that roughly agree.
const SKEW_MS_MAX: i64 = 2_000;

/// What the scenario shares with the producer and the receiver.
#[derive(Clone)]
struct Shared(Arc<Mutex<State>>);

struct State {
    model: Model,
    producer: Producer,
    random: Random,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Run {
    world: World,
    nodes: usize,
    pipeline: Pipeline,
    shared: Shared,
    random: Random,
    /// The number in the key of the latest incident.
    incidents: u64,
}

pub fn run(seed: u64) -> Ended {
    let mut run = Run::begin(seed);
    run.live(8_000);
    run.do_no_harm();
    run.break_and_repair(FAULTS[(seed % SEEDS) as usize]);
    if seed >= SEEDS && run.random.one_in(3) {
        let fault = *run.random.one_of(&FAULTS);
        run.break_and_repair(fault);
    }
    run.cause_incidents();
    run.until("all alerts are heard, and resolved", |state| {
        state.model.is_all_resolved()
    });
    Ended {
        tally: run.shared.lock().model.tally.clone(),
        digest: run.world.digest(),
    }
}

impl Run {
    fn begin(seed: u64) -> Run {
        let mut random = Random::new(!seed);
        let nodes = if seed.is_multiple_of(3) { 1 } else { 3 };
        let pipeline = Pipeline {
            has_rollup: !seed.is_multiple_of(2),
            has_append_time: random.one_in(2),
        };
        let shared = Shared(Arc::new(Mutex::new(State {
            model: Model::default(),
            producer: Producer::default(),
            random: Random::new(random.number()),
        })));
        let mut receivers = Receivers::load(Path::new(RECEIVERS), "").expect("a valid file");
        let receiver = shared.clone();
        receivers.set_sender(Arc::new(move |delivery| {
            Box::pin(receive(receiver.clone(), delivery))
        }));
        let mut world = World::new(seed, nodes);
        world.form_with(&receivers, SKEW_MS_MAX);
        note(format_args!("{nodes} brokers run {pipeline:?}"));
        let mut run = Run {
            world,
            nodes,
            pipeline,
            shared: shared.clone(),
            random,
            incidents: 0,
        };
        run.create(SOURCE);
        let has_history = !pipeline.has_append_time;
        if has_history {
            run.send_old_incident("history", 1_200_000, false);
        }
        for job in pipeline.jobs() {
            run.create(job);
        }
        if has_history {
            run.send_old_incident("backlog", 600_000, true);
        }
        drop(
            run.world
                .spawn(|client| pipeline::produce(client, shared, pipeline.has_append_time)),
        );
        run
    }

    /// Sends an incident that is long over. The receiver must hear of it exactly if it `is_new`.
    fn send_old_incident(&mut self, key: &'static str, age_ms: i64, is_new: bool) {
        let model = is_new.then(|| self.shared.clone());
        self.operate(|client| pipeline::send_old_incident(client, key, age_ms, model));
    }

    /// Has the producer make each rule fire, now and then for the key of the last incident.
    fn cause_incidents(&mut self) {
        self.incidents += u64::from(!self.random.one_in(3));
        let key = format!("incident-{}", self.incidents);
        // The last value is sent first. A short incident ends with a window of normal ones.
        let normal = if self.random.one_in(3) { 5 } else { 0 };
        let values = std::iter::repeat_n(50, normal).chain([500, -500]);
        let next = values.map(|value| (key.clone(), value));
        self.shared.lock().producer.next.extend(next);
        self.until("the records of the incidents are under way", |state| {
            state.producer.next.is_empty() || state.producer.is_quiet
        });
        self.shared.lock().producer.next.clear();
    }

    /// Lets time pass, with incidents.
    fn live(&mut self, duration_ms: i64) {
        let end_ms = host::world_ms() + duration_ms;
        while host::world_ms() < end_ms {
            self.cause_incidents();
            let pause_ms = 1_000 + self.random.below(20_000) as i64;
            self.wait(pause_ms.min(end_ms - host::world_ms()));
        }
    }

    fn wait(&mut self, duration_ms: i64) {
        let end_ms = host::world_ms() + duration_ms;
        self.until("time has passed", |_| host::world_ms() >= end_ms);
    }

    /// Lets time pass until the condition holds, and checks the model meanwhile.
    fn until(&mut self, what: &str, is_so: impl Fn(&State) -> bool) {
        let shared = &self.shared;
        self.world.until(what, |world| {
            let state = shared.lock();
            if let Err(violation) = state.model.check(host::world_ms()) {
                panic!("{violation}; {}", world.state());
            }
            is_so(&state)
        });
    }

    /// Runs a request of the operator to its end.
    fn operate<F>(&mut self, task: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.world.spawn(task);
        self.until("the operator has an answer", |_| task.is_finished());
    }

    fn create(&mut self, topic: &'static str) {
        let pipeline = self.pipeline;
        self.operate(|mut client| async move { pipeline.create(&mut client, topic).await });
    }
}

/// The receiver. During an outage, it may refuse a notification, or its answer may get lost.
async fn receive(shared: Shared, delivery: Delivery) -> Result<(), Failure> {
    let (delay_ms, failure) = {
        let State { model, random, .. } = &mut *shared.lock();
        let fails = model.is_in_outage(host::world_ms()) && random.one_in(3);
        let failure = fails.then(|| Failure {
            reason: "the receiver is in trouble".to_owned(),
            is_doubtful: random.one_in(2),
        });
        if (failure.as_ref()).is_none_or(|it| it.is_doubtful && random.one_in(2)) {
            for alert in &delivery.alerts {
                let (change, is_firing) = (&alert.change, alert.is_firing);
                let (name, labels, summary) = (&change.alert, &change.labels, change.summary());
                note(format_args!(
                    "heard {name} {labels:?}, firing: {is_firing}: {summary}"
                ));
                model.hear(alert, host::world_ms());
            }
        }
        (random.below(300), failure)
    };
    sleep_ms(delay_ms).await;
    failure.map_or(Ok(()), Err)
}

/// Prints a line of the run's history, which is shown if it fails.
pub fn note(what: std::fmt::Arguments<'_>) {
    println!("{:>7} ms: {what}", host::world_ms() - host::WALL_START_MS);
}
