//! A clock that is wrong for a while.

use super::*;

#[test]
fn a_clock_that_was_fast_delays_no_page() {
    for (by_ms, changes_leader) in [(5 * MINUTE, false), (8_760 * HOUR, false), (HOUR, true)] {
        let mut world = World::with(Policy::default());
        world.now += by_ms;
        world.read(&[("amber", Firing)]);
        world.pass(MINUTE);
        world.read(&[("elm", Firing)]);
        world.now -= by_ms;
        world.sent.clear();
        let start = world.now;
        match changes_leader {
            true => world.restart(),
            false => world.step(Event::Tick),
        }
        world.pass(6 * MINUTE);
        expect(world.notified(start), &[(300, "ops again +amber +elm")]);
    }
}

#[test]
fn a_clock_in_doubt_deletes_no_silence() {
    let mut world = World::with(Policy::default());
    world.silence("shop=amber", HOUR);
    world.state.keeps_silences = true;
    world.state.step(Event::Tick, world.now + 8_760 * HOUR);
    world.read(&[("amber", Firing)]);
    world.pass(10 * MINUTE);
    assert_eq!(world.sent, []);
}
