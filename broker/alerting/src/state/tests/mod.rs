//! The notifier's rules, in a world whose clock the tests move. Its receivers remember what they
//! were told, and its log is read back at every restart.

mod admission;
mod clock;
mod events;
mod postings;
mod routing;
mod silences;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use streamgauge_coordinators::coordinator::machine::LogRecord;

use super::*;
use crate::alert::tests::{change, change_of_null};
use crate::alert::{State as AlertState, Time};
use crate::footprint;
use crate::incident;
use crate::matcher::Matcher;
use crate::policy::GroupBy;
use crate::records::Stored;
use crate::routing::Route;
use crate::silence;

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Arrives,
    /// The receiver is not there.
    Refused,
    /// It arrives, but the notifier does not learn that.
    ArrivesUnheard,
    /// It is lost, and the notifier does not learn that either.
    Lost,
}

struct World {
    state: State,
    log: Vec<Stored>,
    now: i64,
    next_offset: i64,
    policies: Arc<Policies>,
    routing: Arc<Routing>,
    fates: BTreeMap<String, Fate>,
    arrived: Vec<Delivery>,
    /// The firing alerts that each receiver knows of, by shop.
    known: BTreeMap<String, BTreeSet<String>>,
    /// What was sent: when, to whom, and which shops fire or are over.
    sent: Vec<(i64, String)>,
}

const PLACE: Place = Place {
    topic: Uuid::from_u128(7),
    partition: 0,
};

impl World {
    fn new(policies: &[(&str, Policy)]) -> World {
        let policies = policies.iter();
        let policies = policies.map(|(name, policy)| ((*name).to_owned(), policy.clone()));
        let policies: Arc<Policies> = Arc::new(policies.collect());
        World {
            state: State::new(Arc::clone(&policies)),
            log: Vec::new(),
            now: HOUR,
            next_offset: 0,
            policies,
            routing: Arc::default(),
            fates: BTreeMap::new(),
            arrived: Vec::new(),
            known: BTreeMap::new(),
            sent: Vec::new(),
        }
    }

    fn with(policy: Policy) -> World {
        World::new(&[("ops", policy)])
    }

    fn step(&mut self, event: Event) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let step = self.state.step(event, self.now);
            events.extend(self.carry_out(step));
        }
    }

    /// Returns the outcomes of the step's messages.
    fn carry_out(&mut self, step: Step) -> Vec<Event> {
        self.log
            .extend(step.records.into_iter().map(|it| self.state.stored(it)));
        let deliveries = step.deliveries.into_iter();
        deliveries.filter_map(|it| self.send(it)).collect()
    }

    fn send(&mut self, delivery: Delivery) -> Option<Event> {
        let receiver = delivery.group.receiver.clone();
        let fate = self.fates.get(&receiver).copied().unwrap_or(Fate::Arrives);
        if matches!(fate, Fate::Arrives | Fate::ArrivesUnheard) {
            let known = self.known.entry(receiver.clone()).or_default();
            let mut text = receiver;
            for reported in &delivery.alerts {
                let shop = reported.change.labels["shop"].clone();
                let is_new = match reported.is_firing {
                    true => known.insert(shop.clone()),
                    false => known.remove(&shop),
                };
                let sign = if reported.is_firing { '+' } else { '-' };
                let again = if is_new { "" } else { "again " };
                text.push_str(&format!(" {again}{sign}{shop}"));
            }
            self.sent.push((self.now, text));
            self.arrived.push(delivery.clone());
        }
        let result = match fate {
            Fate::Arrives => Ok(()),
            Fate::Refused => Err(Failure {
                reason: "not there".to_owned(),
                is_doubtful: false,
            }),
            Fate::ArrivesUnheard | Fate::Lost => Err(Failure {
                reason: "no answer".to_owned(),
                is_doubtful: true,
            }),
        };
        Some(Event::Sent(Outcome {
            group: delivery.group,
            tried_at: delivery.tried_at,
            content: delivery.content,
            result,
        }))
    }

    fn read(&mut self, changes: &[(&str, AlertState)]) {
        let changes = changes.iter().map(|(shop, state)| match *shop {
            "NULL" => change_of_null(*state),
            shop => change(shop, *state),
        });
        self.next_offset += 1;
        self.step(Event::Read {
            history_to_ms: None,
            arrived_from_ms: None,
            topic: "alerts".to_owned(),
            place: PLACE,
            next_offset: self.next_offset,
            changes: changes.collect(),
        });
    }

    /// Lets time pass, with a tick whenever the notifier wants one.
    fn pass(&mut self, time: i64) {
        let end = self.now + time;
        while self.state.next_due() <= end {
            assert!(
                self.state.next_due() > self.now,
                "the notifier would not rest"
            );
            self.now = self.state.next_due();
            self.step(Event::Tick);
        }
        self.now = end;
    }

    fn write_all(&mut self) {
        let records = self.state.all_records().into_iter();
        self.log = records.map(|it| self.state.stored(it)).collect();
    }

    /// Another broker takes over, with what the log has.
    fn restart(&mut self) {
        self.state = State::with_routing(Arc::clone(&self.policies), Arc::clone(&self.routing));
        for record in &self.log {
            let (key, value) = (record.encode_key(), record.encode_value());
            let read = Stored::decode(&key, value.as_deref()).unwrap().unwrap();
            self.state.replay(read);
        }
        self.state.begin(self.now);
        self.step(Event::CaughtUp);
    }

    fn silence(&mut self, condition: &str, time: i64) {
        self.step(Event::Silence(Silence {
            matchers: vec![Matcher::parse(condition).unwrap()],
            starts_at: self.now,
            ends_at: self.now + time,
            by: String::new(),
            comment: String::new(),
        }));
    }

    /// What was sent since the last call: the time since then, and the text.
    fn notified(&mut self, since: i64) -> Vec<(i64, String)> {
        let sent = std::mem::take(&mut self.sent);
        let sent = sent
            .into_iter()
            .map(|(at, text)| ((at - since) / SECOND, text));
        sent.collect()
    }
}

fn expect(notified: Vec<(i64, String)>, expected: &[(i64, &str)]) {
    let notified: Vec<(i64, &str)> = notified
        .iter()
        .map(|(at, text)| (*at, text.as_str()))
        .collect();
    assert_eq!(notified, expected);
}

use AlertState::{Firing, Inactive, Pending, Recovering, Resolved};

#[test]
fn alerts_that_come_together_share_a_message() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    world.read(&[("amber", Pending), ("elm", Firing)]);
    world.pass(10 * SECOND);
    world.read(&[("amber", Firing)]);
    world.pass(HOUR);
    expect(world.notified(start), &[(30, "ops +amber +elm")]);
}

#[test]
fn groups_have_messages_of_their_own() {
    let mut world = World::with(Policy {
        group_by: GroupBy::Labels(vec!["shop".to_owned()]),
        ..Policy::default()
    });
    let start = world.now;
    world.read(&[("amber", Firing), ("elm", Firing)]);
    world.pass(MINUTE);
    expect(
        world.notified(start),
        &[(30, "ops +amber"), (30, "ops +elm")],
    );
}

#[test]
fn news_of_a_group_wait_for_its_interval_and_without_news_the_message_is_repeated() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    world.read(&[("amber", Firing)]);
    world.pass(MINUTE);
    world.read(&[("elm", Firing)]);
    world.pass(5 * HOUR);
    let minutes = 330;
    expect(
        world.notified(start),
        &[
            (30, "ops +amber"),
            (minutes, "ops again +amber +elm"),
            (minutes + 4 * 3_600, "ops again +amber again +elm"),
        ],
    );
}

#[test]
fn reminders_are_no_news() {
    let mut world = World::with(Policy::default());
    world.read(&[("amber", Firing)]);
    world.pass(MINUTE);
    world.sent.clear();
    for _ in 0..3 {
        world.read(&[("amber", Firing)]);
        world.pass(MINUTE);
        world.read(&[("amber", Recovering)]);
        world.pass(HOUR);
    }
    assert!(world.sent.is_empty(), "{:?}", world.sent);
}

#[test]
fn only_alerts_that_were_notified_are_resolved_loudly() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    world.read(&[("amber", Firing), ("elm", Firing), ("dune", Pending)]);
    world.pass(10 * SECOND);
    world.read(&[("elm", Resolved), ("dune", Inactive)]);
    world.pass(MINUTE);
    world.read(&[("amber", Resolved)]);
    world.pass(HOUR);
    expect(
        world.notified(start),
        &[(30, "ops +amber"), (330, "ops -amber")],
    );
    assert!(world.state.alerts.is_empty() && world.state.groups.is_empty());
}

impl World {
    /// The changes of an alert that has fired for so long, and has resolved so long ago.
    fn incident(&self, shop: &str, duration: i64, age: i64) -> Vec<Change> {
        let times = |state| Change {
            fired_at: Some(Time::new(self.now - age - duration)),
            window_start: Time::new(self.now - age),
            window_end: Time::new(self.now - age),
            ..change(shop, state)
        };
        vec![times(Firing), times(Resolved)]
    }

    fn read_changes(&mut self, changes: Vec<Change>) {
        self.next_offset += 1;
        self.step(Event::Read {
            history_to_ms: Some(self.now - HOUR),
            arrived_from_ms: None,
            topic: "alerts".to_owned(),
            place: PLACE,
            next_offset: self.next_offset,
            changes,
        });
    }
}

#[test]
fn a_recent_incident_within_one_delivery_is_notified_once_as_over() {
    for (send_resolved, together) in [(true, 9), (false, 9), (true, 1), (false, 1)] {
        let mut world = World::with(Policy {
            send_resolved,
            ..Policy::default()
        });
        world.pass(100 * HOUR);
        world.silence("shop=fir", 10 * MINUTE);
        world.pass(11 * MINUTE);
        let start = world.now;
        let changes = [
            world.incident("amber", 3 * MINUTE, 2 * MINUTE),
            vec![change("amber", Pending)],
            world.incident("birch", 10 * SECOND, 2 * MINUTE),
            world.incident("cedar", 3 * MINUTE, 2 * HOUR),
            world.incident("fir", 3 * MINUTE, 2 * MINUTE),
        ];
        for read in changes.concat().chunks(together) {
            world.read_changes(read.to_vec());
        }
        world.restart();
        world.pass(HOUR);
        world.restart();
        world.read(&[("amber", Inactive)]);
        world.pass(10 * HOUR);
        expect(world.notified(start), &[(30, "ops again -amber")]);
        assert!(world.state.alerts.is_empty() && world.state.groups.is_empty());
    }
}

#[test]
fn a_blind_rule_that_recovers_within_the_group_interval_is_notified_as_over() {
    let first = (30, "ops +amber");
    let second = (330, "ops again +amber again -elm");
    for (reason, expected) in [
        (crate::blind::RECOVERED, vec![first, second]),
        ("the rule was taken away", vec![first]),
    ] {
        let mut world = World::with(Policy::default());
        let start = world.now;
        world.read(&[("amber", Firing)]);
        world.pass(MINUTE);
        let firing = world.incident("elm", 0, 0).remove(0);
        world.read_changes(vec![firing]);
        world.pass(90 * SECOND);
        let mut end = world.incident("elm", 90 * SECOND, 0).remove(1);
        end.reason = Some(reason.to_owned());
        world.read_changes(vec![end]);
        world.pass(HOUR);
        expect(world.notified(start), &expected);
    }
}

#[test]
fn a_receiver_may_not_want_to_hear_that_alerts_are_over() {
    let mut world = World::with(Policy {
        send_resolved: false,
        ..Policy::default()
    });
    let start = world.now;
    world.read(&[("amber", Firing)]);
    world.pass(MINUTE);
    world.read(&[("amber", Resolved)]);
    // It fires again before the next message would be due, and that is no news.
    world.pass(MINUTE);
    world.read(&[("amber", Firing)]);
    world.pass(10 * MINUTE);
    world.read(&[("amber", Resolved)]);
    world.pass(10 * MINUTE);
    expect(world.notified(start), &[(30, "ops +amber")]);
    assert!(world.state.groups.is_empty());
    world.read(&[("amber", Firing)]);
    world.pass(MINUTE);
    assert_eq!(world.sent.len(), 1);
}

#[test]
fn a_silenced_alert_is_not_sent_until_the_silence_ends() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    world.silence("shop=elm", HOUR);
    world.read(&[("amber", Firing), ("elm", Firing)]);
    world.pass(2 * HOUR);
    expect(
        world.notified(start),
        &[(30, "ops +amber"), (3_600, "ops again +amber +elm")],
    );
}

#[test]
fn an_alert_that_was_notified_is_notified_again_after_its_silence() {
    let mut world = World::with(Policy::default());
    world.read(&[("amber", Firing), ("elm", Firing)]);
    world.pass(MINUTE);
    world.sent.clear();
    let start = world.now;
    world.silence("alert=RevenueDropped", 6 * HOUR);
    world.pass(HOUR);
    world.read(&[("elm", Resolved)]);
    world.pass(6 * HOUR);
    expect(
        world.notified(start),
        &[(6 * 3_600, "ops again +amber -elm")],
    );
}

#[test]
fn a_silence_can_be_ended() {
    let mut world = World::with(Policy::default());
    world.silence("shop=amber", HOUR);
    world.read(&[("amber", Firing)]);
    world.pass(10 * MINUTE);
    assert!(world.sent.is_empty());
    world.step(Event::EndSilence(1));
    assert_eq!(world.sent.len(), 1);
    let day = silence::KEPT_MS + HOUR;
    world.pass(day);
    assert!(world.state.silences.is_empty());
}

#[test]
fn after_a_restart_nothing_is_notified_twice_and_nothing_is_lost() {
    let mut world = World::with(Policy::default());
    let start = world.now;
    world.read(&[("amber", Firing)]);
    world.pass(MINUTE);
    world.read(&[("elm", Firing)]);
    world.restart();
    assert_eq!(world.state.positions()[&PLACE], 2);
    world.pass(10 * MINUTE);
    world.restart();
    world.read(&[("amber", Resolved), ("elm", Resolved)]);
    world.restart();
    world.pass(10 * MINUTE);
    expect(
        world.notified(start),
        &[
            (30, "ops +amber"),
            (330, "ops again +amber +elm"),
            (690, "ops -amber -elm"),
        ],
    );
}

#[test]
fn nothing_is_sent_before_the_topics_have_been_read_to_their_end() {
    let mut world = World::with(Policy::default());
    world.read(&[("amber", Firing)]);
    let log = world.log.clone();
    world.pass(HOUR);
    world.sent.clear();
    // The broker was killed before it could send.
    world.log = log;
    world.state = State::new(Arc::clone(&world.policies));
    for record in world.log.clone() {
        world.state.replay(record);
    }
    world.state.begin(world.now);
    world.read(&[("amber", Resolved)]);
    world.step(Event::CaughtUp);
    world.pass(HOUR);
    assert!(world.sent.is_empty(), "{:?}", world.sent);
}

#[test]
fn the_end_of_an_alert_is_notified_if_its_message_may_have_arrived() {
    for (fate, expected) in [
        (Fate::ArrivesUnheard, &["ops +amber", "ops -amber"][..]),
        (Fate::Refused, &[]),
    ] {
        let mut world = World::with(Policy::default());
        world.fates.insert("ops".to_owned(), fate);
        world.read(&[("amber", Firing)]);
        world.pass(30 * SECOND);
        world.read(&[("amber", Resolved)]);
        world.restart();
        world.fates.clear();
        world.pass(HOUR);
        let sent: Vec<&str> = world.sent.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(sent, expected, "{fate:?}");
        assert!(world.state.groups.is_empty());
    }
}

#[test]
fn an_alert_that_fires_again_is_notified_again_if_its_end_may_have_arrived() {
    let mut world = World::with(Policy::default());
    world.read(&[("amber", Firing)]);
    world.pass(10 * MINUTE);
    world.read(&[("amber", Resolved)]);
    world.fates.insert("ops".to_owned(), Fate::ArrivesUnheard);
    world.pass(30 * SECOND);
    world.read(&[("amber", Firing)]);
    world.fates.clear();
    world.pass(HOUR);
    let sent: Vec<&str> = world.sent.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(sent, ["ops +amber", "ops -amber", "ops +amber"]);
}

#[test]
fn a_receiver_that_is_down_is_tried_with_growing_pauses_and_holds_up_nobody() {
    let policy = Policy::default();
    let mut world = World::new(&[("ops", policy.clone()), ("pager", policy)]);
    world.fates.insert("ops".to_owned(), Fate::Refused);
    let both = Change {
        notify: vec!["ops".to_owned(), "pager".to_owned()],
        ..change("amber", Firing)
    };
    let start = world.now;
    world.step(Event::Read {
        history_to_ms: None,
        arrived_from_ms: None,
        topic: "alerts".to_owned(),
        place: PLACE,
        next_offset: 1,
        changes: vec![both],
    });
    world.pass(10 * MINUTE);
    expect(world.notified(start), &[(30, "pager +amber")]);
    let overview = world.state.overview(10, world.now);
    assert_eq!(
        overview.receivers["ops"].error.as_deref(),
        Some("not there")
    );
    assert_eq!(overview.receivers["ops"].waiting, 1);
    let tries = world
        .state
        .groups
        .values()
        .map(|group| group.notified.tries)
        .max();
    assert!(
        tries.is_some_and(|tries| (5..12).contains(&tries)),
        "{tries:?}"
    );
    world.fates.clear();
    world.pass(5 * MINUTE);
    assert_eq!(world.sent.len(), 1);
    assert_eq!(
        world.state.overview(10, world.now).receivers["ops"].waiting,
        0
    );
}

#[test]
fn an_alertmanager_hears_of_everything_again_and_again() {
    let mut world = World::with(Policy {
        manner: Manner::Refreshed,
        ..Policy::default()
    });
    let start = world.now;
    world.read(&[("amber", Firing), ("dune", Pending)]);
    world.pass(90 * SECOND);
    world.read(&[("amber", Resolved)]);
    world.pass(HOUR);
    let notified = world.notified(start);
    expect(
        notified[..4].to_vec(),
        &[
            (0, "ops +amber"),
            (60, "ops again +amber"),
            (90, "ops -amber"),
            (150, "ops again -amber"),
        ],
    );
    assert_eq!(notified.len(), 2 + 15);
    assert_eq!(world.state.alerts.len(), 1, "only the pending one");
}

#[test]
fn an_incident_that_an_alertmanager_would_drop_is_held_for_some_minutes() {
    for (fires_for, is_held) in [(0, true), (SECOND, true), (3 * MINUTE, false)] {
        let mut world = World::with(Policy {
            manner: Manner::Refreshed,
            ..Policy::default()
        });
        let mut changes = world.incident("amber", 3 * MINUTE, 0);
        changes[0].window_end = changes[0].began_at();
        for change in changes {
            let is_firing = change.state.is_firing();
            world.read_changes(vec![change]);
            world.pass(if is_firing { fires_for } else { 0 });
        }
        for (minutes, expected) in [(5, is_held), (7, false)] {
            let step = world.state.step(Event::Tick, world.now + minutes * MINUTE);
            let [delivery] = &step.deliveries[..] else {
                panic!("{:?}", step.deliveries);
            };
            let is_notice = incident::is_unnotified(&delivery.alerts[0].change);
            assert_eq!(is_notice, expected, "{fires_for} {minutes}");
            let sent = world.send(delivery.clone()).unwrap();
            world.state.step(sent, world.now + minutes * MINUTE);
        }
    }
}

#[test]
fn an_alertmanager_that_refuses_requests_is_tried_before_its_alerts_expire() {
    let mut world = World::with(Policy {
        manner: Manner::Refreshed,
        ..Policy::default()
    });
    world.fates.insert("ops".to_owned(), Fate::ArrivesUnheard);
    world.read(&[("amber", Firing)]);
    world.pass(HOUR);
    let pauses = world.sent.windows(2).map(|pair| pair[1].0 - pair[0].0);
    assert_eq!(pauses.max(), Some(MINUTE));
}

#[test]
fn after_a_bounded_pause_a_throttled_receiver_gets_one_message_at_a_time() {
    let mut world = World::with(Policy {
        group_by: GroupBy::Everything,
        ..Policy::default()
    });
    world.read(&SHOPS.map(|shop| (shop, Firing)));
    let now = world.now + MINUTE;
    let deliveries = world.state.step(Event::Tick, now).deliveries;
    assert_eq!(deliveries.len(), SHOPS.len());
    world.fates.insert("ops".to_owned(), Fate::Refused);
    for delivery in deliveries {
        let Some(Event::Sent(outcome)) = world.send(delivery) else {
            panic!("no outcome");
        };
        let feedback = Feedback {
            retry_after_ms: Some(i64::MAX),
            rejected: None,
        };
        world.state.step(Event::Attempted(outcome, feedback), now);
    }
    assert_eq!(world.state.next_due(), now + HOUR);
    for (at, count) in [(now + HOUR - 1, 0), (now + HOUR, 1)] {
        assert_eq!(world.state.step(Event::Tick, at).deliveries.len(), count);
    }
}

#[test]
fn alerts_of_a_deleted_topic_are_over() {
    let mut world = World::with(Policy::default());
    world.read(&[("amber", Firing), ("elm", Pending)]);
    world.pass(MINUTE);
    world.step(Event::Topics([PLACE.topic].into()));
    world.step(Event::Topics(BTreeSet::new()));
    world.pass(HOUR);
    assert_eq!(world.sent.last().unwrap().1, "ops -amber");
    assert!(world.state.alerts.is_empty() && world.state.positions().is_empty());
}

#[test]
fn an_alert_without_its_receiver_is_notified_once_the_receiver_is_there() {
    let mut world = World::new(&[]);
    world.read(&[("amber", Firing)]);
    world.pass(HOUR);
    let health = &world.state.overview(10, world.now).receivers["ops"];
    assert!(!health.is_configured && health.waiting == 1);
    let policies = Policies::from([("ops".to_owned(), Policy::default())]);
    world.step(Event::Policies(Arc::new(policies)));
    assert_eq!(world.sent.len(), 1);
    world.step(Event::Policies(Arc::default()));
    world.step(Event::Policies(Arc::clone(&world.policies)));
    world.pass(HOUR);
    assert_eq!(
        world.sent.len(),
        1,
        "a receiver that was gone for a while knows what it knew"
    );
}

#[test]
fn the_receiver_of_the_route_stands_in_for_a_missing_one() {
    for (notify, expected) in [
        (&["opps"][..], &["pager +amber", "pager -amber"][..]),
        (
            &["opps", "pager"][..],
            &["pager +amber", "pager -amber"][..],
        ),
        (&["ops"][..], &["ops +amber", "ops -amber"][..]),
        (&[][..], &["pager +amber", "pager -amber"][..]),
    ] {
        let mut world = World::new(&[("ops", Policy::default()), ("pager", Policy::default())]);
        let root = Route {
            receiver: "pager".to_owned(),
            ..Route::default()
        };
        world.state.routing = Arc::new(Routing::new(root));
        for state in [Firing, Resolved] {
            world.read_changes(vec![Change {
                notify: notify.iter().map(|name| (*name).to_owned()).collect(),
                ..change("amber", state)
            }]);
            world.pass(HOUR);
        }
        let sent: Vec<&str> = world.sent.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(sent, expected, "{notify:?}");
    }
}

#[test]
fn an_alert_that_was_stored_under_older_labels_still_resolves() {
    let long = "x".repeat(2_000);
    for (shop, old_label) in [("NULL", ""), ("", ""), (&long, &long)] {
        let mut old = change("", Firing);
        old.labels.insert("shop".to_owned(), old_label.to_owned());
        // Without the group, this is the id of earlier releases.
        old.group.clear();
        let id = AlertId::new("alerts", &old);
        old.group.insert("shop".to_owned(), old_label.to_owned());
        let alert = Alert {
            topic: "alerts".to_owned(),
            topic_id: PLACE.topic,
            changed_at: 0,
            change: Arc::new(old),
        };
        let mut world = World::with(Policy::default());
        world.log.push(Record::Alert(id, Some(alert)).into());
        world.restart();
        for state in [Firing, Resolved] {
            world.read(&[(shop, state)]);
            world.restart();
            world.pass(HOUR);
        }
        let sent: Vec<&str> = world.sent.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(
            sent,
            [format!("ops +{old_label}"), format!("ops -{old_label}")]
        );
        assert!(world.state.alerts.is_empty());
        world.read(&[("", Firing), ("NULL", Firing)]);
        assert_eq!(world.state.alerts.len(), 2);
    }
}

#[test]
fn there_is_a_bound_on_alerts() {
    let mut world = World::with(Policy::default());
    for number in 0..ALERTS_MAX + 3 {
        world.read(&[(&format!("shop-{number}"), Firing)]);
    }
    assert_eq!(world.state.alerts.len(), ALERTS_MAX);
    assert_eq!(world.state.overview(0, world.now).left_out, 3);
}

#[test]
fn large_alerts_lose_their_details_and_are_still_notified() {
    let mut world = World::with(Policy::default());
    let changes = (0..ALERTS_MAX).map(|number| {
        let mut large = change(&format!("shop-{number}"), Firing);
        large.values["orders"] = vec!["x".repeat(1_000); 20].into();
        large
    });
    world.step(Event::Read {
        history_to_ms: None,
        arrived_from_ms: None,
        topic: "alerts".to_owned(),
        place: PLACE,
        next_offset: 1,
        changes: changes.collect(),
    });
    world.pass(MINUTE);
    assert_eq!(world.known["ops"].len(), ALERTS_MAX);
    let kept = world.state.alerts.values();
    let bytes: usize = kept.map(|alert| footprint::bytes(&alert.change)).sum();
    assert!(bytes < 2 * DETAILED_BYTES_MAX, "{bytes}");
    world.step(Event::Topics(BTreeSet::new()));
    world.pass(HOUR);
    assert_eq!(world.state.admission.bytes(), 0);
}

#[derive(Debug, Clone)]
enum Happening {
    Change(usize, AlertState),
    Pass(i64),
    Fate(&'static str, Fate),
    Silence(usize, i64),
    Restart,
    WriteAll,
}

const SHOPS: [&str; 4] = ["amber", "birch", "cedar", "dune"];

fn happenings() -> impl Strategy<Value = Vec<Happening>> {
    let state = prop_oneof![
        1 => Just(Pending),
        3 => Just(Firing),
        1 => Just(Recovering),
        3 => Just(Resolved),
        1 => Just(Inactive),
    ];
    let fate = prop_oneof![
        2 => Just(Fate::Arrives),
        1 => Just(Fate::Refused),
        1 => Just(Fate::ArrivesUnheard),
        1 => Just(Fate::Lost),
    ];
    let time = prop_oneof![0..MINUTE, 0..20 * MINUTE];
    let happening = prop_oneof![
        6 => (0..SHOPS.len(), state).prop_map(|(shop, state)| Happening::Change(shop, state)),
        6 => time.clone().prop_map(Happening::Pass),
        2 => fate.prop_map(|fate| Happening::Fate("ops", fate)),
        1 => (0..SHOPS.len(), time).prop_map(|(shop, time)| Happening::Silence(shop, time + 1)),
        1 => Just(Happening::Restart),
        1 => Just(Happening::WriteAll),
    ];
    prop::collection::vec(happening, 0..60)
}

fn policies() -> impl Strategy<Value = Policy> {
    (any::<bool>(), any::<bool>()).prop_map(|(is_refreshed, is_one_group)| Policy {
        manner: match is_refreshed {
            true => Manner::Refreshed,
            false => Manner::Messages,
        },
        group_by: match is_one_group {
            true => GroupBy::Labels(Vec::new()),
            false => GroupBy::Everything,
        },
        repeat_interval_ms: 10_000 * HOUR,
        ..Policy::default()
    })
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// Messages are lost, brokers change, and alerts flap. In the end the receiver knows which
    /// alerts fire, and the notifier keeps nothing that it does not need.
    #[test]
    fn in_the_end_everybody_knows_what_fires(happenings in happenings(), policy in policies()) {
        let is_refreshed = policy.manner == Manner::Refreshed;
        let mut world = World::with(policy);
        let mut firing = BTreeSet::new();
        for happening in happenings {
            match happening {
                Happening::Change(shop, state) => {
                    let shop = SHOPS[shop];
                    match state.is_firing() {
                        true => firing.insert(shop.to_owned()),
                        false => firing.remove(shop),
                    };
                    world.read(&[(shop, state)]);
                }
                Happening::Pass(time) => world.pass(time),
                Happening::Fate(receiver, fate) => {
                    world.fates.insert(receiver.to_owned(), fate);
                }
                Happening::Silence(shop, time) => {
                    world.silence(&format!("shop={}", SHOPS[shop]), time);
                }
                Happening::Restart => world.restart(),
                Happening::WriteAll => world.write_all(),
            }
        }
        world.fates.clear();
        world.pass(HOUR);
        let known = world.known.remove("ops").unwrap_or_default();
        if is_refreshed {
            // It takes an alert of which it no longer hears for resolved.
            prop_assert!(known.is_superset(&firing), "{known:?} {firing:?}");
        } else {
            prop_assert_eq!(&known, &firing);
        }
        let pending = world.state.alerts.values();
        let pending = pending.filter(|alert| alert.change.state == Pending).count();
        prop_assert_eq!(world.state.alerts.len(), firing.len() + pending);
        let sent = world.sent.len();
        world.pass(HOUR);
        if !is_refreshed {
            prop_assert_eq!(world.sent.len(), sent, "nothing is told without need");
        }
    }
}
