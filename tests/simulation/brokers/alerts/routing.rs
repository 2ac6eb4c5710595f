//! A scenario of its own: alerts follow the routes of `routing.yaml` while the notifier moves.
//!
//! - No receiver hears of an alert that its routes do not take, or that is inhibited or muted.
//! - Each other alert reaches all receivers of its routes, and in the end so does its resolution.
//!
//! An application writes the alerts to one partition, so the notifier reads them in their order.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::json;
use streamgauge_alerting::alert::Time;
use streamgauge_alerting::receivers::Receivers;
use streamgauge_alerting::state::{Delivery, Failure};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::produce_request::PartitionProduceData;
use streamgauge_tests::random::Random;

use super::{SKEW_MS_MAX, note};
use crate::host::{sleep_ms, world_ms};
use crate::tally::{Ended, Tally};
use crate::topics;
use crate::windows::send;
use crate::world::World;

/// These seeds begin with each kind of failure once.
pub const SEEDS: u64 = 3;

const RECEIVERS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/simulation/brokers/alerts/routing.yaml"
);
const TOPIC: &str = "raised";
const NODES: usize = 3;
const ROUNDS: u64 = 2;
/// The minutes of the day in which `db-team` is muted.
const MUTED_MINUTES: [i64; 3] = [22 * 60 + 14, 22 * 60 + 16, 22 * 60 + 18];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Alert {
    team: String,
    host: String,
    severity: String,
}

impl Alert {
    fn receivers(&self) -> &'static [&'static str] {
        match (self.team.as_str(), self.severity.as_str()) {
            ("web", "page") => &["upstream", "pager"],
            ("web", _) => &["upstream", "chat"],
            ("db", "page") => &["pager", "db-team"],
            ("db", _) => &["db-team"],
            _ => &[],
        }
    }
}

struct Model {
    /// The alerts that have fired at some time without being inhibited.
    released: BTreeSet<Alert>,
    /// What each receiver takes for firing.
    firing: BTreeSet<(String, Alert)>,
    violation: Option<String>,
    is_troubled: bool,
    random: Random,
    tally: Tally,
}

impl Model {
    fn hear(&mut self, delivery: &Delivery) {
        let receiver = delivery.group.receiver.as_str();
        // `tried_at` is by the clock that the notifier has decided by.
        let minute = delivery.tried_at / 60_000 % (24 * 60);
        let is_muted = receiver == "db-team" && MUTED_MINUTES.contains(&minute);
        for reported in delivery
            .alerts
            .iter()
            .filter(|it| it.change.alert == "Down")
        {
            let [team, host, severity] = ["team", "host", "severity"]
                .map(|name| reported.change.label(name).unwrap_or_default().to_owned());
            let alert = Alert {
                team,
                host,
                severity,
            };
            let is_firing = reported.is_firing;
            note(format_args!(
                "{receiver} hears {alert:?}, firing: {is_firing}"
            ));
            // An Alertmanager ignores the resolution of an alert that it does not have.
            let is_noticed = is_firing || receiver != "upstream";
            let faults = [
                (
                    !alert.receivers().contains(&receiver),
                    "is not routed to it",
                ),
                (
                    is_noticed && !self.released.contains(&alert),
                    "is inhibited",
                ),
                (is_muted, "is muted"),
            ];
            if let Some((_, fault)) = faults.iter().find(|it| it.0) {
                let violation = format!("{receiver} hears of {alert:?}, which {fault}");
                self.violation.get_or_insert(violation);
            }
            let known = (receiver.to_owned(), alert);
            match is_firing {
                true => self.tally.alerts += u64::from(self.firing.insert(known)),
                false => drop(self.firing.remove(&known)),
            }
        }
    }

    /// True if the receivers take exactly these alerts for firing.
    fn knows(&self, alerts: &[Alert]) -> bool {
        let expected = alerts.iter().flat_map(|alert| {
            let receivers = alert.receivers().iter();
            receivers.map(|receiver| ((*receiver).to_owned(), alert.clone()))
        });
        self.firing == expected.collect()
    }
}

fn lock(model: &Mutex<Model>) -> MutexGuard<'_, Model> {
    model.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Run {
    world: World,
    model: Arc<Mutex<Model>>,
    random: Random,
}

pub fn run(seed: u64) -> Ended {
    let mut run = Run::begin(seed);
    for round in 0..ROUNDS {
        run.round(round, seed + round);
    }
    let tally = lock(&run.model).tally.clone();
    let digest = run.world.digest();
    Ended { tally, digest }
}

impl Run {
    fn begin(seed: u64) -> Run {
        let mut random = Random::new(!seed);
        let model = Arc::new(Mutex::new(Model {
            released: BTreeSet::new(),
            firing: BTreeSet::new(),
            violation: None,
            is_troubled: false,
            random: Random::new(random.number()),
            tally: Tally::default(),
        }));
        let mut receivers = Receivers::load(Path::new(RECEIVERS), "").expect("a valid file");
        let shared = Arc::clone(&model);
        receivers.set_sender(Arc::new(move |delivery| {
            Box::pin(receive(Arc::clone(&shared), delivery))
        }));
        let mut world = World::new(seed, NODES);
        world.form_with(&receivers, SKEW_MS_MAX);
        let task = world.spawn(|mut client| async move {
            topics::ensure(&mut client, TOPIC, 1, &[]).await;
        });
        world.until("the topic exists", |_| task.is_finished());
        Run {
            world,
            model,
            random,
        }
    }

    /// Each team has three hosts with a ticket: one without a page, one whose page resolves before
    /// the ticket, and one whose page outlasts it.
    fn round(&mut self, round: u64, failure: u64) {
        let of = |host: &str, severity: &str| {
            Vec::from(["web", "db", "test"].map(|team| Alert {
                team: team.to_owned(),
                host: format!("{host}-{round}"),
                severity: severity.to_owned(),
            }))
        };
        let [alone, freed, hidden] = ["a", "b", "c"].map(|host| of(host, "ticket"));
        let [short, long] = ["b", "c"].map(|host| of(host, "page"));
        let since_ms = world_ms();

        let open = [&short[..], &long, &alone].concat();
        lock(&self.model).released.extend(open.clone());
        self.write(&[&open[..], &freed, &hidden].concat(), "firing", since_ms);
        self.fail(failure);
        self.until("the alerts that nothing inhibits are heard", |it| {
            it.knows(&open)
        });

        lock(&self.model).released.extend(freed.clone());
        self.write(&[short, hidden].concat(), "resolved", since_ms);
        self.fail(failure + 1);
        let open = [alone, freed, long].concat();
        self.until("the tickets that outlast their pages are heard", |it| {
            it.knows(&open)
        });

        self.write(&open, "resolved", since_ms);
        self.until("all alerts are resolved", |it| it.knows(&[]));
    }

    /// Writes a record for each alert, in one batch.
    fn write(&mut self, alerts: &[Alert], state: &str, since_ms: i64) {
        note(format_args!("{state}: {alerts:?}"));
        let [since, now] = [since_ms, world_ms()].map(|it| Time::new(it).to_string());
        let mut batch = BatchBuilder::new();
        for Alert {
            team,
            host,
            severity,
        } in alerts
        {
            let key = json!({ "alert": "Down", "team": team, "host": host }).to_string();
            let value = json!({
                "alert": "Down", "state": state,
                "labels": { "team": team, "host": host, "severity": severity },
                "window_start": since, "window_end": now, "since": since, "fired_at": since,
            });
            let value = value.to_string();
            batch = batch.record(world_ms(), Some(key.as_bytes()), Some(value.as_bytes()));
        }
        let records = batch.build().expect("a batch of valid records");
        let data = PartitionProduceData::default().with_records(Some(records));
        let task =
            (self.world).spawn(|mut client| async move { send(&mut client, TOPIC, data).await });
        self.until("the records are acknowledged", |_| task.is_finished());
    }

    /// Moves the notifier, before or after its first messages. All brokers serve afterwards.
    fn fail(&mut self, kind: u64) {
        let delay_ms = self.random.below(3_000) as i64;
        self.wait(delay_ms);
        lock(&self.model).is_troubled = true;
        if kind % SEEDS == 2 {
            note(format_args!("random faults begin"));
            self.world.trouble(5_000 + self.random.below(15_000));
        } else if kind % SEEDS == 1 {
            let node = self.notifier();
            note(format_args!("node {node} is cut off"));
            self.world.isolate(node);
            self.wait(10_000);
        } else {
            let node = self.notifier();
            note(format_args!("node {node} is down"));
            self.world.take_down(node, 10_000);
            self.wait(10_000);
        }
        self.world.settle();
        lock(&self.model).is_troubled = false;
    }

    fn notifier(&mut self) -> usize {
        let leader = |world: &World| world.leading_node("__alert_state", 0);
        self.world
            .until("a notifier runs", |it| leader(it).is_some());
        leader(&self.world).expect("a leader")
    }

    fn wait(&mut self, duration_ms: i64) {
        let end_ms = world_ms() + duration_ms;
        self.until("time has passed", |_| world_ms() >= end_ms);
    }

    fn until(&mut self, what: &str, is_so: impl Fn(&Model) -> bool) {
        self.world.until(what, |world| {
            let model = lock(&self.model);
            if let Some(violation) = &model.violation {
                panic!("{violation}; {}", world.state());
            }
            is_so(&model)
        });
    }
}

/// All receivers. While brokers fail, they may refuse a notification, or their answer may get lost.
async fn receive(model: Arc<Mutex<Model>>, delivery: Delivery) -> Result<(), Failure> {
    let (delay_ms, failure) = {
        let model = &mut *lock(&model);
        let failure = (model.is_troubled && model.random.one_in(4)).then(|| Failure {
            reason: "the receiver is in trouble".to_owned(),
            is_doubtful: model.random.one_in(2),
        });
        if failure.as_ref().is_none_or(|it| it.is_doubtful) {
            model.hear(&delivery);
        }
        (model.random.below(300), failure)
    };
    sleep_ms(delay_ms).await;
    failure.map_or(Ok(()), Err)
}
