//! Posted alerts, beside a model of when they end.

use super::*;
use crate::posted::{Posted, Receipt};
use crate::receivers::Receivers;
use crate::state::postings::GRACE_MS_MIN;

const TIMEOUT: i64 = 5 * MINUTE;
/// The lifetime that Prometheus posts by default.
const LIFETIME: i64 = 4 * MINUTE;

fn alert(shop: &str, starts_at: Option<i64>, ends_at: Option<i64>) -> Posted {
    // A built-in alert has this name too.
    let labels = [("alertname", "BrokerDown"), ("shop", shop)];
    Posted {
        labels: labels
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        starts_at,
        ends_at,
        generator_url: format!("http://prometheus/{starts_at:?}"),
        ..Posted::default()
    }
}

impl World {
    fn with_bare_route() -> World {
        let file = "route: { receiver: ops }\nreceivers:\n  \
                    ops: { webhook: http://a, group_by: [shop], repeat_interval: 1000h }";
        let (file, mut world) = (Receivers::parse(file).unwrap(), World::new(&[]));
        (world.policies, world.routing) = (Arc::new(file.policies()), file.routing);
        world.restart();
        world
    }

    fn post(&mut self, alerts: &[Posted]) -> Receipt {
        let (step, receipt) = self.state.post(alerts, TIMEOUT, self.now);
        for event in self.carry_out(step) {
            self.step(event);
        }
        receipt
    }

    fn firing_shops(&self) -> BTreeSet<String> {
        let shown = self.state.overview(99, self.now).alerts.into_iter();
        shown.map(|it| it.change.labels["shop"].clone()).collect()
    }
}

#[test]
fn the_resends_of_a_pair_write_nothing_and_outlast_outages() {
    let mut world = World::with_bare_route();
    let (start, mut records) = (world.now, Vec::new());
    for minute in 0..60 {
        for starts_at in [start, start - SECOND] {
            world.post(&[alert("amber", Some(starts_at), Some(world.now + LIFETIME))]);
        }
        match minute {
            10 => {
                world.now += HOUR;
                world.restart();
            }
            // The process is suspended.
            20 => world.now += HOUR,
            _ => {}
        }
        world.step(Event::Topics(BTreeSet::new()));
        world.pass(MINUTE);
        records.push(world.log.len());
    }
    assert_eq!(records.first(), records.last());
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[(30, "ops +amber"), (183 * 60 + 30, "ops -amber")],
    );
}

#[test]
fn a_twin_that_repeats_its_resolution_does_not_end_what_the_other_sees() {
    let mut world = World::with_bare_route();
    let start = world.now;
    for _ in 0..15 {
        world.post(&[alert("amber", Some(start), Some(world.now + LIFETIME))]);
        world.pass(40 * SECOND);
        world.post(&[alert("amber", Some(start + 1), Some(start + 40 * SECOND))]);
        world.pass(20 * SECOND);
    }
    assert_eq!(world.firing_shops().len(), 1);
    world.post(&[alert("amber", Some(start), Some(world.now))]);
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[(30, "ops +amber"), (930, "ops -amber")],
    );
}

#[test]
fn an_alert_that_began_long_ago_does_not_wait_for_its_group() {
    let mut world = World::with_bare_route();
    let start = world.now;
    world.post(&[alert("amber", Some(start - MINUTE), Some(start + SECOND))]);
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[(0, "ops +amber"), (300, "ops -amber")],
    );
}

#[test]
fn after_a_long_outage_only_what_is_posted_again_is_repeated() {
    let mut world = World::with_bare_route();
    world.post(&["amber", "elm"].map(|shop| alert(shop, None, None)));
    world.pass(MINUTE);
    world.sent.clear();
    world.now += 2_000 * HOUR;
    let start = world.now;
    world.restart();
    world.pass(MINUTE);
    world.post(&[alert("elm", None, None)]);
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[
            (60, "ops again +elm"),
            (330, "ops -amber"),
            (390, "ops -elm"),
        ],
    );
}

#[test]
fn posted_alerts_leave_room_for_those_of_rules_and_the_sender_learns_what_is_lost() {
    for annotation_bytes in [0, 4_000] {
        let mut world = World::with(Policy::default());
        let mut alerts = Vec::from_iter((0..2 * ALERTS_MAX).map(|number| Posted {
            annotations: [("a".to_owned(), "x".repeat(annotation_bytes))].into(),
            ..alert(&number.to_string(), None, None)
        }));
        alerts.insert(1, Posted::default());
        let receipt = world.post(&alerts);
        let taken = world.firing_shops().len();
        assert_eq!(taken, ALERTS_MAX);
        assert!(world.state.admission.bytes() < 2 * DETAILED_BYTES_MAX);
        assert_eq!(
            (receipt.left_out, receipt.unrouted),
            (ALERTS_MAX, 2 * ALERTS_MAX)
        );
        assert!(matches!(receipt.invalid[..], [(1, _)]));
        world.pass(LIFETIME);
        assert_eq!(world.post(&alerts), receipt);
        world.read(&[("amber", Firing)]);
        world.pass(LIFETIME);
        let overview = world.state.overview(0, world.now);
        assert_eq!(
            (overview.firing, overview.left_out),
            (taken + 1, receipt.left_out as u64)
        );
    }
}

#[derive(Debug, Clone)]
enum Action {
    /// Shops with their lifetimes.
    Post(Vec<(usize, Option<i64>)>),
    Pass(i64),
    /// After an outage of this length.
    Restart(i64),
    WriteAll,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let lifetime = prop::option::of(prop_oneof![Just(0), Just(LIFETIME), 0..10 * MINUTE]);
    let action = prop_oneof![
        5 => prop::collection::vec((0..SHOPS.len(), lifetime), 1..4).prop_map(Action::Post),
        5 => (0..6 * MINUTE).prop_map(Action::Pass),
        1 => prop_oneof![Just(0), 0..20 * MINUTE].prop_map(Action::Restart),
        1 => Just(Action::WriteAll),
    ];
    prop::collection::vec(action, 0..60)
}

proptest! {
    #![proptest_config(test_scale::cases(1024))]

    /// The model remembers every renewal through a restart, which the log does not.
    #[test]
    fn an_alert_fires_until_its_last_end_or_that_of_a_grace_period(actions in actions()) {
        let mut world = World::with_bare_route();
        let mut ends = BTreeMap::new();
        for action in actions {
            match action {
                Action::Post(posts) => {
                    let now = world.now;
                    let alerts = posts.into_iter().map(|(shop, lifetime)| {
                        let end = ends.entry(SHOPS[shop].to_owned()).or_insert(now);
                        *end = lifetime.map_or((now + TIMEOUT).max(*end), |it| now + it);
                        alert(SHOPS[shop], None, lifetime.map(|it| now + it))
                    });
                    prop_assert_eq!(world.post(&Vec::from_iter(alerts)), Receipt::default());
                }
                Action::Pass(time) => world.pass(time),
                Action::Restart(outage) => {
                    world.now += outage;
                    world.restart();
                    for end in ends.values_mut() {
                        *end = (world.now + GRACE_MS_MIN).max(*end);
                    }
                }
                Action::WriteAll => world.write_all(),
            }
            ends.retain(|_, end| world.now < *end);
            prop_assert_eq!(world.firing_shops(), BTreeSet::from_iter(ends.keys().cloned()));
        }
        world.pass(HOUR);
        prop_assert!(world.sent.iter().all(|it| !it.1.contains("again +")), "{:?}", world.sent);
        prop_assert!(world.known.values().all(BTreeSet::is_empty));
        prop_assert!(world.state.alerts.is_empty() && world.state.postings.leases.is_empty());
        prop_assert_eq!(world.state.next_due(), NEVER);
    }
}
