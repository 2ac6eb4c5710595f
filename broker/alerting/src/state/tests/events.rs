//! Events, history and dismissals.

use super::*;
use crate::alert::EVENT_ID;
use crate::state::events::EXAMPLES_MAX;

impl World {
    /// Reads so many events, each with its number as the shop.
    fn happen(&mut self, numbers: std::ops::Range<usize>) {
        let events = numbers.map(|number| {
            let mut event = self.incident(&number.to_string(), 0, 0).remove(1);
            event.labels.insert(EVENT_ID.to_owned(), number.to_string());
            Change {
                is_event: true,
                ..event
            }
        });
        self.read_changes(events.collect());
    }

    /// The examples and the count of each message that has arrived.
    fn counts(&self) -> Vec<(usize, usize)> {
        Vec::from_iter(
            self.arrived
                .iter()
                .map(|it| (it.alerts.len(), it.content.left_out)),
        )
    }
}

#[test]
fn an_event_waits_for_no_interval_unless_it_follows_a_flood() {
    let mut world = World::with(Policy::native());
    let start = world.now;
    for numbers in [0..1, 1..100, 100..101] {
        world.happen(numbers);
        world.pass(MINUTE);
    }
    world.pass(10 * HOUR);
    assert_eq!(
        world.counts(),
        [(1, 0), (EXAMPLES_MAX, 99 - EXAMPLES_MAX), (1, 0)]
    );
    let times = Vec::from_iter(world.notified(start).into_iter().map(|it| it.0));
    assert_eq!(times, [30, 90, 390]);
    assert!(world.state.alerts.is_empty() && world.state.groups.is_empty());
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    #[test]
    fn each_event_is_shown_or_counted_once_through_refusals_and_failovers(
        steps in prop::collection::vec((0..12_usize, 0..100_i64, 0..6_u8), 1..20),
        send_resolved: bool,
    ) {
        let mut world = World::with(Policy { send_resolved, ..Policy::native() });
        let mut count = 0;
        for (more, seconds, trouble) in steps {
            world.happen(count..count + more);
            count += more;
            match trouble {
                0 => world.restart(),
                1 => world.write_all(),
                2 => drop(world.fates.insert("ops".to_owned(), Fate::Refused)),
                _ => world.fates.clear(),
            }
            world.pass(seconds * SECOND);
        }
        world.fates.clear();
        world.pass(10 * HOUR);
        prop_assert_eq!(world.counts().iter().map(|it| it.0 + it.1).sum::<usize>(), count);
        prop_assert!(world.counts().iter().all(|it| it.0 > 0));
        prop_assert!(world.sent.iter().all(|it| !it.1.contains("again")), "{:?}", world.sent);
        prop_assert!(world.state.alerts.is_empty() && world.state.groups.is_empty());
    }
}

#[test]
fn an_old_incident_is_history_only_until_the_backfill_has_ended() {
    let mut world = World::with(Policy::native());
    world.pass(100 * HOUR);
    let start = world.now;
    world.read_changes(world.incident("amber", MINUTE, 9 * HOUR));
    world.step(Event::Backfilled(PLACE.topic, world.now));
    world.write_all();
    world.restart();
    world.read_changes(world.incident("elm", MINUTE, 9 * HOUR));
    world.pass(HOUR);
    expect(world.notified(start), &[(30, "ops again -elm")]);
}

#[test]
fn a_dismissed_alert_fires_again_only_on_data() {
    let mut world = World::with(Policy::native());
    let start = world.now;
    world.read(&[("amber", Firing), ("elm", Firing)]);
    world.pass(10 * MINUTE);
    let matchers = [Matcher::equal("shop", "amber")];
    let (step, dismissed) = world.state.dismiss(&matchers, "mara", world.now);
    assert_eq!((dismissed.count, world.carry_out(step).len()), (1, 0));
    for lacks_data in [true, true, false] {
        world.pass(10 * MINUTE);
        world.write_all();
        world.restart();
        world.read_changes(vec![Change {
            lacks_data,
            ..change("amber", Firing)
        }]);
    }
    world.pass(MINUTE);
    let expected = [
        (30, "ops +amber +elm"),
        (630, "ops again +elm -amber"),
        (2_430, "ops +amber again +elm"),
    ];
    expect(world.notified(start), &expected);
}
