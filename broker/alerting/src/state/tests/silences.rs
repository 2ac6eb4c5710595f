//! Silences that are planned ahead, and the room for them.

use super::*;

fn planned(condition: &str, starts_at: i64, ends_at: i64) -> Silence {
    Silence {
        matchers: vec![Matcher::parse(condition).unwrap()],
        starts_at,
        ends_at,
        by: String::new(),
        comment: String::new(),
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// The silence lies between two repetitions, so nothing else wakes the notifier.
    #[test]
    fn a_planned_silence_begins_and_ends_on_time_through_a_restart(
        begin in 10..100_i64,
        length in 1..100_i64,
        restart in 1..220_i64,
    ) {
        let mut world = World::with(Policy::default());
        let start = world.now;
        let end = begin + length;
        let silence = planned("shop=~a.*", start + begin * MINUTE, start + end * MINUTE);
        world.step(Event::Silence(silence));
        world.read(&[("amber", Firing)]);
        world.pass(restart * MINUTE);
        world.restart();
        world.pass((220 - restart) * MINUTE);
        expect(world.notified(start), &[(30, "ops +amber"), (end * 60, "ops again +amber")]);
    }
}

#[test]
fn a_planned_silence_holds_back_an_alert_that_begins_in_it() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    let silence = planned("shop!=elm", start + HOUR, start + 2 * HOUR);
    world.step(Event::Silence(silence));
    world.pass(HOUR);
    world.read(&[("amber", Firing)]);
    world.pass(2 * HOUR);
    expect(world.notified(start), &[(7_200, "ops +amber")]);
}

#[test]
fn a_silence_that_is_ended_before_its_start_has_no_effect_and_is_listed_for_a_day() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    let silence = planned("shop=amber", start + HOUR, start + 2 * HOUR);
    world.step(Event::Silence(silence));
    world.step(Event::EndSilence(1));
    world.pass(HOUR);
    world.read(&[("amber", Firing)]);
    world.pass(2 * HOUR);
    expect(world.notified(start), &[(3_630, "ops +amber")]);
    let listed = |now_ms| world.state.kept_silences(now_ms).len();
    assert_eq!(listed(start + silence::KEPT_MS - 1), 1);
    assert_eq!(listed(start + silence::KEPT_MS), 0);
}

#[test]
fn only_expired_silences_make_room_for_new_ones() {
    let mut state = State::new(Arc::default());
    let add = |state: &mut State, now_ms| {
        let (_, id) = state.add_silence(planned("shop=amber", now_ms, HOUR), now_ms);
        id
    };
    while add(&mut state, 0).is_some() {}
    let full = state.silences.len();
    state.step(Event::EndSilence(7), MINUTE);
    assert_eq!(add(&mut state, MINUTE), Some(full as u64 + 1));
    assert_eq!(add(&mut state, MINUTE), None);
    assert_eq!(state.silences.len(), full);
    assert!(!state.silences.contains_key(&7));
}
