//! Routes, inhibition and mutes, with reloads of the file and changes of leader. The world begins
//! on a Thursday at 01:00 UTC.

use super::*;
use crate::receivers::Receivers;
use crate::recipients::Status;

const RECEIVERS: &str = "
receivers:
  ops: { webhook: http://a }
  pager: { webhook: http://a, group_wait: 10s }
  am: { alertmanager: http://a }
  'null': { discard: true }
time_intervals:
  - { name: night, time_intervals: [{ times: [{ start_time: '02:00', end_time: '04:00' }] }] }
";
const INHIBIT: &str = "
inhibit_rules:
  - { source_matchers: [severity=page], target_matchers: [severity=ticket], equal: [team] }
";
const ALL_TO_OPS: &str = "route: { receiver: ops }";
const MUTED: &str = "route: { receiver: ops, routes: [{ mute_time_intervals: [night] }] }";

/// An alert without `notify`. Its name, such as `db-page`, has its team and severity.
fn alert(name: &str, state: AlertState) -> Change {
    let mut change = change(name, state);
    let (team, severity) = name.split_once('-').unwrap();
    change.labels.insert("team".to_owned(), team.to_owned());
    change
        .labels
        .insert("severity".to_owned(), severity.to_owned());
    change.notify.clear();
    change
}

impl World {
    fn routed(parts: &[&str]) -> World {
        let mut world = World::new(&[]);
        world.reload(parts);
        world
    }

    fn reload(&mut self, parts: &[&str]) {
        let file = Receivers::parse(&[RECEIVERS, &parts.join("\n")].concat()).unwrap();
        self.policies = Arc::new(file.policies());
        self.routing = Arc::clone(&file.routing);
        let step = self.state.reload(file.policies(), file.routing, self.now);
        for event in self.carry_out(step) {
            self.step(event);
        }
    }

    fn set(&mut self, names: &[&str], state: AlertState) {
        let now = Time::new(self.now);
        let changes = names.iter().map(|name| Change {
            fired_at: Some(now),
            window_end: now,
            ..alert(name, state)
        });
        self.read_changes(changes.collect());
    }

    /// Ends an alert that has fired for so long.
    fn end(&mut self, name: &str, duration: i64) {
        self.read_changes(vec![Change {
            fired_at: Some(Time::new(self.now - duration)),
            window_end: Time::new(self.now),
            ..alert(name, Resolved)
        }]);
    }

    fn status(&self, name: &str) -> Vec<(Status, Option<String>, Option<i64>)> {
        let mut alerts = self.state.overview(99, self.now).alerts.into_iter();
        let shown = alerts.find(|it| it.change.labels["shop"] == name).unwrap();
        let receivers = shown.recipients.receivers.into_iter();
        receivers
            .map(|it| (it.status, it.reason, it.until))
            .collect()
    }

    fn keeps_nothing(&self) -> bool {
        let state = &self.state;
        state.alerts.is_empty() && state.groups.is_empty() && state.awaited_by.is_empty()
    }
}

#[test]
fn a_route_has_its_own_groups_and_inherits_what_it_does_not_set() {
    let mut world = World::routed(&["
route:
  receiver: ops
  group_by: [team]
  routes:
    - { matchers: [team=test], receiver: 'null' }
    - { matchers: [severity=page], receiver: pager, continue: true }
    - matchers: [team=db]
      group_wait: 1m
      routes: [{ matchers: [severity=page], group_by: [] }]"]);
    let start = world.now;
    world.set(&["db-page", "db-ticket", "web-ticket", "test-page"], Firing);
    let waiting = |at| {
        (
            Status::Waiting,
            Some("waiting".to_owned()),
            Some(start + at),
        )
    };
    assert_eq!(
        world.status("db-page"),
        [waiting(10 * SECOND), waiting(MINUTE)]
    );
    world.pass(HOUR);
    let mut notified = world.notified(start);
    notified.sort();
    let expected = [
        (10, "pager +db-page"),
        (30, "ops +web-ticket"),
        (60, "ops +db-page"),
        (60, "ops +db-ticket"),
    ];
    expect(notified, &expected);
    assert_eq!(world.status("test-page")[0].0, Status::Discarded);
    assert_eq!(world.status("web-ticket")[0].0, Status::Sent);
}

#[test]
fn an_alert_that_is_shorter_than_group_wait_is_sent_once() {
    let mut world = World::routed(&[ALL_TO_OPS]);
    world.set(&["db-page"], Firing);
    world.pass(10 * SECOND);
    world.end("db-page", 10 * SECOND);
    world.pass(HOUR);
    let sent = Vec::from_iter(world.sent.iter().map(|(_, text)| text));
    assert!(sent.len() == 1 && sent[0].contains("db-page"), "{sent:?}");
}

#[test]
fn a_page_does_not_wait_behind_a_ticket() {
    let mut world = World::routed(&[ALL_TO_OPS]);
    let start = world.now;
    world.set(&["db-ticket"], Firing);
    world.pass(70 * SECOND);
    world.set(&["db-page"], Firing);
    world.pass(MINUTE);
    let expected = [(30, "ops +db-ticket"), (100, "ops +db-page")];
    expect(world.notified(start), &expected);
}

#[test]
fn an_alert_without_notify_follows_a_bare_route_or_else_reaches_all_receivers() {
    for file in [&[ALL_TO_OPS][..], &[]] {
        let mut world = World::routed(file);
        world.set(&["db-page"], Firing);
        world.pass(HOUR);
        let statuses = world.status("db-page");
        assert!(statuses.iter().all(|it| it.0 == Status::Sent));
        assert_eq!(statuses.len() > 1, file.is_empty(), "{statuses:?}");
    }
}

#[test]
fn a_reload_repeats_nothing_and_a_former_receiver_hears_of_the_end() {
    let file = |routes: &str| format!("route: {{ receiver: ops, routes: [{routes}] }}");
    let mut world = World::routed(&[&file("{ matchers: [team=db] }")]);
    let start = world.now;
    world.set(&["db-page"], Firing);
    world.pass(HOUR);
    world.reload(&[&file(
        "{ matchers: [a=b] }, { match: { team: db }, group_wait: 1s }",
    )]);
    world.pass(HOUR);
    world.reload(&[&file("{ matchers: [team=db], receiver: pager }")]);
    world.restart();
    world.pass(3 * HOUR);
    world.set(&["db-page"], Resolved);
    world.pass(HOUR);
    let expected = [
        (30, "ops +db-page"),
        (7_200, "pager +db-page"),
        (18_010, "pager -db-page"),
        (18_030, "ops -db-page"),
    ];
    expect(world.notified(start), &expected);
    assert!(world.keeps_nothing());
}

#[test]
fn an_inhibited_alert_is_sent_only_if_it_outlasts_its_source() {
    let mut world = World::routed(&[ALL_TO_OPS, INHIBIT]);
    let start = world.now;
    world.set(&["db-ticket", "db-page"], Firing);
    world.pass(HOUR);
    world.restart();
    let reason = "inhibited by RevenueDropped severity=page shop=db-page".to_owned();
    assert_eq!(
        world.status("db-ticket"),
        [(Status::Inhibited, Some(reason), None)]
    );
    world.end("db-page", HOUR);
    world.pass(5 * SECOND);
    world.end("db-ticket", HOUR);
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[(30, "ops +db-page"), (3_630, "ops -db-page")],
    );
    assert!(world.keeps_nothing());

    // A silenced source inhibits too.
    let start = world.now;
    world.silence("severity=page", 2 * HOUR);
    world.set(&["db-ticket", "db-page"], Firing);
    world.pass(HOUR);
    world.set(&["db-page"], Resolved);
    world.pass(HOUR);
    expect(world.notified(start), &[(3_630, "ops +db-ticket")]);
}

#[test]
fn an_alert_that_was_sent_before_its_inhibition_is_resolved_or_sent_again() {
    for (ending, last) in [
        ("db-ticket", "ops again +db-page -db-ticket"),
        ("db-page", "ops again +db-ticket -db-page"),
    ] {
        let mut world = World::routed(&["route: { receiver: ops, group_by: [] }", INHIBIT]);
        let start = world.now;
        for name in ["db-ticket", "db-page"] {
            world.set(&[name], Firing);
            world.pass(HOUR);
        }
        world.restart();
        world.set(&[ending], Resolved);
        world.pass(HOUR);
        let expected = [
            (30, "ops +db-ticket"),
            (3_630, "ops +db-page"),
            (7_230, last),
        ];
        expect(world.notified(start), &expected);
    }
}

#[test]
fn an_alert_that_a_message_has_omitted_is_news_after_its_inhibition() {
    let mut world = World::routed(&[ALL_TO_OPS, INHIBIT]);
    world.silence("severity=page", 9 * HOUR);
    world.set(&["db-ticket", "web-ticket"], Firing);
    world.pass(MINUTE);
    world.set(&["db-page"], Firing);
    // This message closes the group's incident in PagerDuty.
    world.set(&["web-ticket"], Resolved);
    world.pass(HOUR);
    assert_eq!(world.notified(0).last().unwrap().1, "ops -web-ticket");
    world.restart();
    world.set(&["db-page"], Resolved);
    let start = world.now;
    world.pass(HOUR);
    expect(world.notified(start), &[(30, "ops again +db-ticket")]);
}

#[test]
fn an_alertmanager_keeps_only_the_inhibited_alerts_that_it_had() {
    let mut world = World::routed(&["route: { receiver: am }", INHIBIT]);
    for name in ["db-ticket", "db-page", "web-page", "web-ticket"] {
        world.set(&[name], Firing);
        world.pass(MINUTE);
    }
    world.restart();
    world.known.clear();
    world.pass(HOUR);
    assert_eq!(
        Vec::from_iter(&world.known["am"]),
        ["db-page", "db-ticket", "web-page"]
    );
}

#[test]
fn an_inhibition_lasts_as_long_as_its_source_after_the_clock_was_fast() {
    for changes_leader in [false, true] {
        let mut world = World::routed(&["route: { receiver: am }", INHIBIT]);
        world.now += HOUR;
        world.set(&["db-page", "db-ticket"], Firing);
        world.now -= HOUR;
        match changes_leader {
            true => world.restart(),
            false => world.step(Event::Tick),
        }
        world.pass(10 * MINUTE);
        assert_eq!(Vec::from_iter(&world.known["am"]), ["db-page"]);
        world.set(&["db-page"], Resolved);
        world.pass(2 * MINUTE);
        assert_eq!(Vec::from_iter(&world.known["am"]), ["db-ticket"]);
    }
}

#[test]
fn an_alertmanager_keeps_an_alert_that_a_new_rule_inhibits() {
    let to_am = "route: { receiver: am }";
    let reload: &dyn Fn(&mut World) = &|world| world.reload(&[to_am, INHIBIT]);
    let restart: &dyn Fn(&mut World) = &World::restart;
    let write_all: &dyn Fn(&mut World) = &|world| world.write_all();
    // The next leader is the first to have the new file.
    let edit: &dyn Fn(&mut World) =
        &|world| world.routing = World::routed(&[to_am, INHIBIT]).routing;
    for steps in [
        &[reload][..],
        &[reload, restart, restart],
        &[reload, write_all, restart],
        &[edit, restart],
    ] {
        let mut world = World::routed(&[to_am]);
        for name in ["db-page", "db-ticket"] {
            world.set(&[name], Firing);
            world.pass(MINUTE);
        }
        steps.iter().for_each(|step| step(&mut world));
        world.known.clear();
        let logged = world.log.len();
        world.pass(HOUR);
        assert_eq!(Vec::from_iter(&world.known["am"]), ["db-page", "db-ticket"]);
        assert_eq!(world.log.len(), logged, "refreshes are not logged");

        // The next episode is new to the Alertmanager.
        world.set(&["db-ticket"], Resolved);
        world.pass(MINUTE);
        world.set(&["db-ticket"], Firing);
        world.restart();
        world.pass(HOUR);
        assert_eq!(Vec::from_iter(&world.known["am"]), ["db-page"]);
    }
}

#[test]
fn a_late_incident_is_dropped_only_if_a_source_fired_throughout() {
    // In minutes: when the page fires and resolves. The ticket lasts from 10 to 30.
    let pages = [
        (5, None, false),
        (5, Some(30), false),
        (5, Some(20), true),
        (20, None, true),
        (35, None, true),
        (35, Some(40), true),
    ];
    // The teams vary the order of the ids.
    for team in ["a", "b", "c", "d", "e", "f"] {
        let (page, ticket) = (format!("{team}-page"), format!("{team}-ticket"));
        let at = |name: &str, state, began: i64, now: i64| Change {
            fired_at: Some(Time::new(began * MINUTE)),
            window_end: Time::new(now * MINUTE),
            ..alert(name, state)
        };
        for (began, ended, is_sent) in pages {
            let mut changes = vec![at(&page, Firing, began, began), at(&ticket, Firing, 10, 10)];
            changes.extend(ended.map(|ended| at(&page, Resolved, began, ended)));
            changes.push(at(&ticket, Resolved, 10, 30));
            for first_read in 0..3 {
                let mut world = World::routed(&[ALL_TO_OPS, INHIBIT]);
                world.read_changes(changes[..first_read].to_vec());
                world.read_changes(changes[first_read..].to_vec());
                world.pass(HOUR);
                let notified = world.notified(0);
                let has_ticket = notified.iter().any(|it| it.1.contains(&ticket));
                assert_eq!(
                    has_ticket, is_sent,
                    "{began} {ended:?} {first_read}: {notified:?}"
                );
            }
        }
    }
}

#[test]
fn an_alert_that_its_former_group_has_omitted_is_news_when_it_returns() {
    let mut world = World::routed(&[ALL_TO_OPS]);
    world.set(&["db-page", "web-page"], Firing);
    world.pass(MINUTE);
    world.reload(&["route: { receiver: 'null' }"]);
    // This message closes the group's incident in PagerDuty.
    world.set(&["web-page"], Resolved);
    world.pass(HOUR);
    assert_eq!(world.notified(0).last().unwrap().1, "ops -web-page");
    world.restart();
    let start = world.now;
    world.reload(&[ALL_TO_OPS]);
    world.pass(HOUR);
    expect(world.notified(start), &[(0, "ops again +db-page")]);
}

#[test]
fn a_mute_holds_notifications_until_it_ends_and_drops_what_began_and_ended_in_it() {
    let mut world = World::routed(&[MUTED]);
    world.set(&["a-page"], Firing);
    world.pass(HOUR - 10 * SECOND);
    // Its group_wait ends within the mute.
    world.set(&["b-page"], Firing);
    world.pass(MINUTE);
    world.set(&["c-page"], Firing);
    world.pass(HOUR);
    world.restart();
    world.end("a-page", 2 * HOUR);
    world.end("c-page", HOUR);
    let muted = (
        Status::Muted,
        Some("muted by night".to_owned()),
        Some(4 * HOUR),
    );
    assert_eq!(world.status("b-page"), [muted]);
    world.pass(2 * HOUR);
    let expected = [(3_630, "ops +a-page"), (4 * 3_600, "ops +b-page -a-page")];
    expect(world.notified(0), &expected);
}

const FILES: [&[&str]; 5] = [
    &[ALL_TO_OPS, INHIBIT],
    &[MUTED, INHIBIT],
    &["route: { receiver: pager, group_by: [team] }"],
    &["route: { receiver: ops, routes: [{ matchers: [team=db], receiver: 'null' }] }"],
    &[
        "route: { receiver: ops, routes: [{ matchers: [severity=page], receiver: pager, \
         continue: true }, { group_by: ['...'] }] }",
        INHIBIT,
    ],
];
const NAMES: [&str; 4] = ["db-page", "db-ticket", "web-page", "web-ticket"];

/// The receivers of a firing alert under one of [`FILES`], mutes aside.
fn model(file: usize, name: &str, firing: &BTreeSet<&str>) -> &'static [&'static str] {
    let source = name.replace("ticket", "page");
    let is_inhibited = source != name && firing.contains(source.as_str());
    match file {
        0 | 1 | 4 if is_inhibited => &[],
        2 => &["pager"],
        3 if name.starts_with("db") => &[],
        4 if source == name => &["ops", "pager"],
        _ => &["ops"],
    }
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    /// No message has a firing alert that the model holds back. In the end each receiver has heard
    /// of what the model sends to it, and of the end of all that it has ever heard of.
    #[test]
    fn messages_follow_the_file_of_the_moment(
        steps in prop::collection::vec((happenings(), 0..FILES.len()), 1..5),
    ) {
        let mut world = World::new(&[]);
        let (mut firing, mut last) = (BTreeSet::new(), 0);
        let mut known: BTreeSet<(GroupKey, String)> = BTreeSet::new();
        let mut check = |world: &mut World, file: usize, firing: &BTreeSet<&str>| {
            for Delivery { group, tried_at, alerts, .. } in world.arrived.drain(..) {
                let is_night = (2..4).contains(&(tried_at / HOUR % 24));
                for Reported { change, is_firing } in alerts {
                    let name = change.labels["shop"].clone();
                    assert_eq!(is_firing, firing.contains(name.as_str()));
                    if is_firing {
                        assert!(model(file, &name, firing).contains(&group.receiver.as_str()));
                        assert!(!(file == 1 && is_night));
                        known.insert((group.clone(), name));
                    } else {
                        known.remove(&(group.clone(), name));
                    }
                }
            }
            known.clone()
        };
        for (happenings, file) in steps {
            last = file;
            world.reload(FILES[file]);
            check(&mut world, file, &firing);
            for happening in happenings {
                match happening {
                    Happening::Change(at, state) => {
                        match state.is_firing() {
                            true => firing.insert(NAMES[at]),
                            false => firing.remove(NAMES[at]),
                        };
                        world.set(&[NAMES[at]], state);
                    }
                    Happening::Pass(time) => world.pass(time),
                    Happening::Fate(receiver, fate) => {
                        world.fates.insert(receiver.to_owned(), fate);
                    }
                    Happening::Silence(at, time) => {
                        world.silence(&format!("shop={}", NAMES[at]), time);
                    }
                    Happening::Restart => world.restart(),
                    Happening::WriteAll => world.write_all(),
                }
                check(&mut world, file, &firing);
            }
        }
        world.fates.clear();
        world.pass(3 * HOUR);
        let known = check(&mut world, last, &firing);
        for name in &firing {
            for receiver in model(last, name, &firing) {
                let has_heard = known.iter().any(|it| it.0.receiver == *receiver && it.1 == *name);
                prop_assert!(has_heard, "{receiver} {name}");
            }
        }
        world.set(&NAMES, Resolved);
        world.pass(3 * HOUR);
        prop_assert_eq!(check(&mut world, last, &BTreeSet::new()), BTreeSet::new());
        prop_assert!(world.keeps_nothing(), "{:?}", world.state);
    }
}
