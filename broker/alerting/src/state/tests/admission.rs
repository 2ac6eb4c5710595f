//! The room for alerts, when rules and senders are noisy.

use super::*;
use crate::posted::Posted;

/// Raises or ends alerts, of rules or as posted ones.
fn raise(world: &mut World, is_posted: bool, alerts: &[(String, usize)], state: AlertState) {
    if is_posted {
        let ends_at = Some(world.now + if state == Firing { HOUR } else { 0 });
        let alerts = Vec::from_iter(alerts.iter().map(|(name, shop)| {
            Posted {
                labels: [("alertname", name.clone()), ("shop", shop.to_string())]
                    .map(|(label, value)| (label.to_owned(), value))
                    .into(),
                ends_at,
                ..Posted::default()
            }
        }));
        let (step, _) = world.state.post(&alerts, HOUR, world.now);
        for outcome in world.carry_out(step) {
            world.step(outcome);
        }
        return;
    }
    let changes = alerts.iter().map(|(name, shop)| Change {
        alert: name.clone(),
        ..change(&shop.to_string(), state)
    });
    world.step(Event::Read {
        history_to_ms: None,
        arrived_from_ms: None,
        topic: "alerts".to_owned(),
        place: PLACE,
        next_offset: 1,
        changes: changes.collect(),
    });
}

fn of_name(name: &str, count: usize) -> Vec<(String, usize)> {
    (0..count).map(|shop| (name.to_owned(), shop)).collect()
}

fn firing(world: &World, name: &str) -> usize {
    let changes = world.state.alerts.values().map(|it| &it.change);
    changes
        .filter(|it| it.alert == name && it.state.is_firing())
        .count()
}

#[test]
fn a_silenced_noisy_rule_stops_no_other_page() {
    let mut world = World::with(Policy::default());
    world.silence("alertname=Scan", 9 * HOUR);
    raise(&mut world, false, &of_name("Scan", ALERTS_MAX + 9), Firing);
    raise(&mut world, false, &of_name("DiskFull", 1), Firing);
    world.pass(MINUTE);
    assert_eq!(world.known.get("ops").map(BTreeSet::len), Some(1));
    raise(&mut world, true, &of_name("DatabaseDown", 1), Firing);
    assert_eq!(firing(&world, "DatabaseDown"), 1);
    let left_out = world.state.admission.left_out(world.now);
    assert_eq!(left_out.most, ("Scan".to_owned(), 9));
    world.step(Event::Topics(BTreeSet::new()));
    assert_eq!(world.state.overview(0, world.now).left_out, 0);
}

#[test]
fn a_source_with_many_names_leaves_room_for_another() {
    for is_posted in [false, true] {
        let mut world = World::with(Policy::default());
        let many = Vec::from_iter((0..2 * ALERTS_MAX).map(|it| (format!("Name{it}"), 0)));
        raise(&mut world, is_posted, &many, Firing);
        raise(&mut world, !is_posted, &of_name("DatabaseDown", 1), Firing);
        assert_eq!(firing(&world, "DatabaseDown"), 1);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// Whatever two noisy names do, a third gets in, and each alert is either kept or counted.
    #[test]
    fn noisy_names_leave_room_and_no_alert_is_lost_silently(
        steps in prop::collection::vec(
            (any::<bool>(), 0..2 * ALERTS_MAX, prop::bool::weighted(0.7)),
            1..12,
        ),
        are_posted in any::<[bool; 3]>(),
    ) {
        let mut world = World::with(Policy::default());
        let mut active = BTreeSet::new();
        for (is_second, count, fires) in steps {
            let at = usize::from(is_second);
            let alerts = of_name(["Scan", "Probe"][at], count);
            raise(&mut world, are_posted[at], &alerts, if fires { Firing } else { Resolved });
            active.retain(|it| !alerts.contains(it));
            active.extend(alerts.into_iter().filter(|_| fires));
            world.pass(SECOND);
            let overview = world.state.overview(0, world.now);
            prop_assert_eq!(overview.firing + overview.left_out as usize, active.len());
            prop_assert!(world.state.alerts.len() <= ALERTS_MAX + ALERTS_MAX / 4);
        }
        world.restart();
        raise(&mut world, are_posted[2], &of_name("DatabaseDown", 1), Firing);
        prop_assert_eq!(firing(&world, "DatabaseDown"), 1);
    }
}
