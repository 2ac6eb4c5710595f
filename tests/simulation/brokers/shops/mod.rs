//! A scenario of its own: shops send steadily to jobs with alert rules, while the cluster meets one
//! fault. [`model`] checks the pages, and in the end each job has counted every record.

mod clocks;
mod damage;
mod faults;
mod model;
mod pipeline;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_alerting::receivers::Receivers;
use streamgauge_tests::random::Random;

use crate::alerts::{RECEIVERS, note};
use crate::client::Client;
use crate::host::world_ms;
use crate::tally::Ended;
use crate::world::World;
use model::Model;
use pipeline::{JOBS, SHOPS};

/// A fault with its repair. It takes a node, so that three seeds try it on each.
type Fault = fn(&mut Run, usize);

const FAULTS: &[Fault] = &[
    faults::cut_a_link,
    faults::move_replicas_slowly,
    faults::catch_up_slowly,
    faults::lose_a_machine,
    faults::lose_a_partition,
    damage::replace_a_disk_beside_unread_damage,
    damage::find_damage_while_a_broker_is_down,
    clocks::jump_five_minutes_ahead,
    clocks::jump_two_hours_back,
    clocks::jump_a_year_ahead,
    clocks::jump_together,
    clocks::start_a_year_ahead,
    clocks::start_a_year_back,
];

const NODES: usize = 3;

/// These seeds have each fault once, and [`NODES`] times as many have it on each node.
pub const SEEDS: u64 = FAULTS.len() as u64;

/// The model, which the producers and the receiver share with the scenario.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Model>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Run {
    world: World,
    model: Shared,
    random: Random,
}

pub fn run(seed: u64) -> Ended {
    let mut run = Run::begin(seed);
    run.live(8_000);
    FAULTS[(seed % SEEDS) as usize](&mut run, (seed / SEEDS) as usize % NODES);
    run.finish()
}

impl Run {
    fn begin(seed: u64) -> Run {
        let model = Shared::default();
        let mut receivers = Receivers::load(Path::new(RECEIVERS), "").expect("a valid file");
        let receiver = model.clone();
        receivers.set_sender(Arc::new(move |delivery| {
            for alert in &delivery.alerts {
                receiver.lock().hear(alert, world_ms());
            }
            Box::pin(std::future::ready(Ok(())))
        }));
        let mut world = World::new(seed, NODES);
        world.form_with(&receivers, 200);
        let random = Random::new(!seed);
        let mut run = Run {
            world,
            model,
            random,
        };
        run.operate(pipeline::create);
        for shop in 0..SHOPS.len() {
            for timeout_ms in pipeline::REQUEST_TIMEOUTS_MS {
                let model = run.model.clone();
                let produce = |client| pipeline::produce(client, model, shop, timeout_ms);
                drop(run.world.spawn(produce));
            }
        }
        run
    }

    /// Lets time pass, while the shops have incidents in turn.
    fn live(&mut self, duration_ms: i64) {
        let end_ms = world_ms() + duration_ms;
        let mut shops = (0..SHOPS.len()).cycle();
        let mut shop = shops.nth(self.random.below(SHOPS.len() as u64) as usize);
        while let Some(next) = shop.filter(|_| world_ms() < end_ms) {
            self.model.lock().cause_incident(next, world_ms());
            self.wait(5_000.min(end_ms - world_ms()));
            shop = shops.next();
        }
    }

    fn wait(&mut self, duration_ms: i64) {
        let end_ms = world_ms() + duration_ms;
        self.until("time has passed", |_, _| world_ms() >= end_ms);
    }

    /// Lets time pass until the condition holds, and checks the model meanwhile.
    fn until(&mut self, what: &str, is_so: impl Fn(&World, &Model) -> bool) {
        let (model, checked_ms) = (&self.model, std::cell::Cell::new(0));
        self.world.until(what, |world| {
            if world_ms() < checked_ms.get() + 100 {
                return false;
            }
            checked_ms.set(world_ms());
            let model = model.lock();
            let jobs = Vec::from_iter(world.brokers().flat_map(|it| it.jobs.all()));
            if let Err(violation) = model.check(&jobs, world_ms()) {
                panic!("{violation}; {}", world.state());
            }
            is_so(world, &model)
        });
    }

    /// Runs a request of the operator to its end.
    fn operate<F>(&mut self, task: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.world.spawn(task);
        self.until("the operator has an answer", |_, _| task.is_finished());
    }

    fn finish(mut self) -> Ended {
        note(format_args!("the fault is over"));
        self.world.settle();
        self.live(5_000);
        self.until("all incidents are paged", |_, model| model.is_all_paged());
        let to_ms = world_ms() / 2_000 * 2_000;
        self.until("the jobs have counted all records", |world, model| {
            let sent = model.sent_before(to_ms);
            world_ms() % 1_000 < 200
                && (JOBS.iter()).all(|job| pipeline::counted_before(world, job, to_ms) == sent)
        });
        Ended {
            tally: self.model.lock().tally.clone(),
            digest: self.world.digest(),
        }
    }
}
