//! Blind rules over a chain of jobs, whose reports the tests make up.

use proptest::prelude::*;
use streamgauge_catalog::check::{SourceTopic, compile_skipping_rules, parse};
use streamgauge_diagnostics::Fates;
use streamgauge_jobs::status::progress::Progress;
use streamgauge_jobs::status::{Blindness, JobState};

use super::*;
use crate::alert::Time;

const RULES: &str = "topic: alerts\nfrom: { topic: hours }\nnotify: [ops]\nrules:\n\
                     - { alert: Many, expr: n > 5, labels: { severity: page } }\n\
                     - { alert: Few, expr: n < 1, notify: [shop] }\n";

/// access -> minutes -> hours -> alerts, where `minutes` has this input health.
fn jobs(input_health: InputHealth) -> Jobs {
    let job = |topic: &str, source: &str, input_health| {
        let fates = Fates {
            records: 5,
            unreadable: 5,
            late: 0,
        };
        let summary = JobSummary {
            topic: topic.to_owned(),
            source_topic: source.to_owned(),
            state: JobState::Running,
            input_health,
            blindness: (input_health == InputHealth::Blind).then(|| Blindness::new(fates, None)),
            progress: serde_json::from_value(json!({ "stalled_ms": 0 })).unwrap(),
            ..JobSummary::default()
        };
        (topic.to_owned(), summary)
    };
    Jobs::from([
        job("minutes", "access", input_health),
        job("hours", "minutes", InputHealth::Unknown),
        job("alerts", "hours", InputHealth::Unknown),
        job("unrelated", "access", InputHealth::Blind),
    ])
}

/// The changes as the notifier reads them back.
fn step(rules: &str, jobs: &Jobs, firing: &[Arc<Change>], now_ms: i64) -> Vec<Arc<Change>> {
    let changes = decide(&parse(rules).unwrap(), jobs, firing, now_ms);
    let read = changes.iter().map(|change| {
        let (key, value) = record(change, false);
        let read = Change::read(Some(key.as_bytes()), Some(value.as_bytes()));
        assert_eq!(read, Ok(Some(change.clone())));
        Arc::new(change.clone())
    });
    read.collect()
}

#[test]
fn each_rule_alerts_its_own_receivers_of_a_blind_job_further_up() {
    assert_eq!(step(RULES, &jobs(InputHealth::Sees), &[], 0), []);
    let firing = step(RULES, &jobs(InputHealth::Blind), &[], 0);
    let receivers: Vec<_> = firing.iter().map(|one| one.notify.concat()).collect();
    assert_eq!(receivers, ["ops", "shop"]);
    assert_eq!(firing[0].label("severity"), Some("page"));
    assert!(firing.iter().all(|one| is_blind_alert(one)));
    let summary = firing[0].summary();
    let expected = "Rule Many is blind: in job minutes, all of the last 5 records are unreadable";
    assert!(summary.starts_with(expected), "{summary}");
}

#[test]
fn only_a_job_that_is_known_to_see_resolves_the_alert() {
    let firing = step(RULES, &jobs(InputHealth::Blind), &[], 0);
    for unchanged in [
        jobs(InputHealth::Blind),
        jobs(InputHealth::Unknown),
        Jobs::new(),
    ] {
        assert_eq!(step(RULES, &unchanged, &firing, 60_000), []);
    }
    let over = step(RULES, &jobs(InputHealth::Sees), &firing, 60_000);
    assert_eq!(over.len(), 2);
    assert_eq!(over[0].state, State::Resolved);
    assert_eq!(over[0].fingerprint(), firing[0].fingerprint());
}

#[test]
fn an_alert_that_is_written_again_keeps_its_beginning() {
    let firing = step(RULES, &jobs(InputHealth::Blind), &[], 7);
    let again = step(
        RULES,
        &jobs(InputHealth::Blind),
        &firing,
        7 + REPEAT_AFTER_MS,
    );
    assert_eq!(again[0].began_at(), Time::new(7));
}

#[test]
fn a_declaration_turns_the_alert_off() {
    let (off, blind) = (
        format!("{RULES}blind_alert: false\n"),
        jobs(InputHealth::Blind),
    );
    assert_eq!(step(&off, &blind, &[], 0), []);
    let over = step(&off, &blind, &step(RULES, &blind, &[], 0), 1);
    assert!(over.len() == 2 && over.iter().all(|one| one.state.is_over()));
}

#[test]
fn jobs_that_read_each_other_are_listed_once() {
    let mut jobs = jobs(InputHealth::Sees);
    jobs.get_mut("minutes").unwrap().joined_topics = vec!["hours".to_owned()];
    assert_eq!(chain("alerts", &jobs).len(), 3);
}

/// The same jobs, of which one reports this progress.
fn reporting(input_health: InputHealth, job: &str, mut progress: Value) -> Jobs {
    let mut jobs = jobs(input_health);
    progress["stalled_ms"] = json!(0);
    jobs.get_mut(job).unwrap().progress = serde_json::from_value(progress).unwrap();
    jobs
}

#[test]
fn receivers_hear_of_any_late_record_or_with_a_bound_of_one_percent() {
    let with = |late: u64, has_bound: bool| {
        let share = json!({ "late": late, "records": 1_000 });
        reporting(
            InputHealth::Sees,
            "minutes",
            json!({ "recently_late": share, "tolerates_late_records": has_bound }),
        )
    };
    assert_eq!(step(RULES, &with(9, true), &[], 0), []);
    assert_eq!(step(RULES, &with(1, false), &[], 0).len(), 2);
    let firing = step(RULES, &with(10, true), &[], 0);
    assert_eq!(
        (&*firing[0].alert, firing[0].label("severity")),
        ("ResultsIncomplete", Some("info"))
    );
    assert!(
        firing[1]
            .summary()
            .contains("job minutes drops late records (at least 10 of 1000")
    );
    assert_eq!(firing[1].notify, ["shop"]);
    assert_eq!(step(RULES, &with(9, true), &firing, 1), []);
    let over = step(RULES, &jobs(InputHealth::Sees), &firing, 2);
    assert!(over.len() == 2 && over.iter().all(|it| it.state.is_over()));
}

#[test]
fn a_rule_without_a_value_names_its_groups_and_stays_blind_through_a_restart() {
    let with =
        |rules: Value| reporting(InputHealth::Sees, "alerts", json!({ "blind_rules": rules }));
    let firing = step(
        RULES,
        &with(json!({ "Few": { "reason": "no n", "groups": ["a"] } })),
        &[],
        0,
    );
    assert!(
        firing.len() == 1
            && firing[0]
                .summary()
                .starts_with("Rule Few is blind: no n: a.")
    );
    assert_eq!(step(RULES, &with(Value::Null), &firing, 1), []);
    assert_eq!(
        step(RULES, &with(json!({})), &firing, 2)[0].state,
        State::Resolved
    );
}

#[test]
fn a_vanished_field_makes_only_the_rules_blind_that_depend_on_it() {
    let job = |topic: &str, source, columns| {
        let text =
            format!("topic: {topic}\nfrom: {{ topic: {source} }}\nwindow: {{ tumbling: 1m }}\n");
        (
            topic.to_owned(),
            format!("{text}time: record\naggregate: {{ {columns} }}").into(),
        )
    };
    let rules = parse(RULES.replace("n < 1", "c < 1")).unwrap();
    let plans = Plans::of([
        job("minutes", "access", "a: sum(v), b: 2 * count(coupon)"),
        job("hours", "minutes", "n: sum(a), c: sum(b)"),
    ]);
    for (field, rule) in [("v", "Many"), ("coupon", "Few")] {
        let progress = json!({ "blind_causes": [format!("missing field `{field}`")] });
        let (jobs, mut monitor) = (
            reporting(InputHealth::Blind, "minutes", progress),
            Monitor::default(),
        );
        monitor.observe(&jobs, 0);
        monitor
            .needed_fields
            .extend(plans.needed_fields(&rules, &chain("alerts", &jobs)));
        let faults = assess(&monitor, &rules, &jobs, &[], 0).faults;
        assert_eq!(Vec::from_iter(faults.iter().map(|it| &it.rule)), [rule]);
    }
}

const POLL_MS: i64 = 2_000;
const CHAIN: [&str; 3] = ["minutes", "hours", "alerts"];

/// A job's behaviour during one period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    Works,
    /// It does nothing, whatever its state says.
    Stands(JobState),
    /// It does nothing, and no broker reports it.
    Vanishes,
    /// It does nothing on a broker where it has not begun to read.
    Moves,
    /// It advances, but an hour behind.
    Lags,
    Backfills,
}

/// The notifier's monitor, the alerts that fire, and the jobs of [`CHAIN`].
#[derive(Default)]
struct World {
    monitor: Monitor,
    firing: Vec<Arc<Change>>,
    faults: Vec<Fault>,
    now_ms: i64,
    worked_at_ms: [i64; 3],
    /// The changes of the first rule's alert, each with its time.
    written: Vec<(i64, Change)>,
}

impl World {
    fn jobs(&mut self, at: usize, behaviour: Behaviour) -> Jobs {
        let mut jobs = jobs(InputHealth::Sees);
        for (index, name) in CHAIN.iter().enumerate() {
            let behaviour = if index == at {
                behaviour
            } else {
                Behaviour::Works
            };
            let job = jobs.get_mut(*name).unwrap();
            let mut progress = Progress::default();
            match behaviour {
                Behaviour::Stands(state) => job.state = state,
                Behaviour::Vanishes => job.state = JobState::Unknown,
                Behaviour::Moves => {}
                _ => self.worked_at_ms[index] = self.now_ms,
            }
            progress.delay_ms = self.now_ms - self.worked_at_ms[index];
            progress.stalled_ms = Some(progress.delay_ms);
            progress.expected_delay_ms = 75_000;
            progress.is_catching_up = behaviour == Behaviour::Backfills;
            job.progress = match behaviour {
                Behaviour::Vanishes => None,
                Behaviour::Moves => Some(Progress::default()),
                Behaviour::Lags | Behaviour::Backfills => {
                    progress.delay_ms = 3_600_000;
                    Some(progress)
                }
                _ => Some(progress),
            };
        }
        jobs
    }

    fn poll(&mut self, rules: &Declaration, jobs: &Jobs) {
        self.monitor.observe(jobs, self.now_ms);
        let assessment = assess(&self.monitor, rules, jobs, &self.firing, self.now_ms);
        self.faults = assessment.faults;
        for change in assessment.changes {
            self.firing.retain(|before| before.labels != change.labels);
            if change.label(RULE) == Some("Many") {
                self.written.push((self.now_ms, change.clone()));
            }
            self.firing
                .extend(change.state.is_firing().then(|| Arc::new(change)));
        }
        self.now_ms += POLL_MS;
    }

    /// One job behaves so, while the others work.
    fn pass(&mut self, seconds: i64, at: usize, behaviour: Behaviour) {
        let rules = parse(RULES).unwrap();
        for _ in 0..seconds * 1_000 / POLL_MS {
            let jobs = self.jobs(at, behaviour);
            self.poll(&rules, &jobs);
        }
    }
}

fn standstills() -> impl Strategy<Value = Behaviour> {
    use JobState::{Failed, Paused, Restarting, Running, Waiting};
    let states = prop::sample::select(vec![Running, Restarting, Waiting, Failed, Paused]);
    prop_oneof![
        states.prop_map(Behaviour::Stands),
        Just(Behaviour::Vanishes),
        Just(Behaviour::Moves),
    ]
}

proptest! {
    #![proptest_config(test_scale::cases(32))]

    /// The phases of an outage have different symptoms, and each may begin under a new leader.
    #[test]
    fn an_outage_is_one_alert_within_a_minute_that_resolves_only_after_it(
        at in 0..CHAIN.len(),
        first in prop_oneof![4 => standstills(), 1 => Just(Behaviour::Lags)],
        later in prop::collection::vec(
            (prop_oneof![standstills(), Just(Behaviour::Lags), Just(Behaviour::Backfills)],
             2..90i64, any::<bool>()),
            0..6,
        ),
    ) {
        let mut world = World::default();
        world.pass(20, at, Behaviour::Works);
        world.pass(40, at, first);
        prop_assert_eq!(world.firing.len(), 2);
        for (behaviour, seconds, has_new_leader) in later {
            if has_new_leader {
                world.monitor = Monitor::default();
            }
            world.pass(seconds, at, behaviour);
            prop_assert!(world.faults.len() == 2 && world.faults.iter().all(|it| it.is_blind));
        }
        let ended_at_ms = world.now_ms;
        world.pass(20, at, Behaviour::Works);
        prop_assert!(world.firing.is_empty() && world.faults.is_empty());
        let [(_, fired), (resolved_at_ms, _)] = &world.written[..] else {
            panic!("{:#?}", world.written);
        };
        prop_assert_eq!(&fired.source, CHAIN[at]);
        prop_assert!(*resolved_at_ms >= ended_at_ms);
    }

    #[test]
    fn restarts_backfills_and_changes_of_leader_page_nobody(
        phases in prop::collection::vec(
            (0..CHAIN.len(), standstills(), 0..26i64, 0..600i64, any::<bool>()),
            1..8,
        ),
    ) {
        let mut world = World::default();
        for (at, standstill, seconds, backfill_seconds, has_new_leader) in phases {
            world.pass(2, at, Behaviour::Works);
            if has_new_leader {
                world.monitor = Monitor::default();
            }
            world.pass(seconds, at, standstill);
            world.pass(backfill_seconds, at, Behaviour::Backfills);
        }
        prop_assert_eq!(world.written, []);
    }
}

#[test]
fn a_job_that_works_only_now_and_then_does_not_make_the_alert_flap() {
    let mut world = World::default();
    for _ in 0..5 {
        world.pass(2, 1, Behaviour::Works);
        world.pass(60, 1, Behaviour::Stands(JobState::Running));
    }
    assert_eq!(world.written.len(), 1);
    let summary = world.written[0].1.summary();
    assert!(summary.contains("job hours makes no progress"), "{summary}");
}

#[test]
fn the_jobs_after_a_backfill_may_be_as_far_behind_until_they_lose_ground() {
    let (mut world, rules) = (World::default(), parse(RULES).unwrap());
    for (behaviour, minutes, firing) in [
        (Behaviour::Backfills, 60, 0),
        (Behaviour::Works, 50, 0),
        (Behaviour::Works, 70, 2),
    ] {
        for _ in 0..30 {
            let mut jobs = world.jobs(0, behaviour);
            let progress = jobs.get_mut("hours").unwrap().progress.as_mut();
            progress.unwrap().result_delay_ms = minutes * 60_000;
            world.poll(&rules, &jobs);
        }
        assert_eq!(world.firing.len(), firing, "{minutes}");
    }
}

#[test]
fn missed_input_of_a_joined_job_blinds_all_rules_and_a_skipped_rule_only_itself() {
    let (mut world, rules) = (World::default(), parse(RULES).unwrap());
    let mut jobs = world.jobs(0, Behaviour::Works);
    let progress = jobs.get_mut("alerts").unwrap().progress.as_mut().unwrap();
    progress
        .skipped_rules
        .insert("Few".to_owned(), "no column 'n'".to_owned());
    world.poll(&rules, &jobs);
    assert!(world.firing.len() == 1 && world.firing[0].label(RULE) == Some("Few"));

    jobs.get_mut("hours").unwrap().joined_topics = vec!["unrelated".to_owned()];
    jobs.get_mut("unrelated").unwrap().missed_records = 100;
    world.poll(&rules, &jobs);
    let summaries = Vec::from_iter(world.firing.iter().map(|change| change.summary()));
    assert_eq!(summaries.len(), 2);
    assert!(
        summaries
            .iter()
            .all(|it| it.contains("job unrelated has missed 100 records"))
    );
}

#[test]
fn a_rule_without_the_alert_is_not_called_healthy() {
    let mut world = World::default();
    let rules = parse(format!("{RULES}blind_alert: false\n")).unwrap();
    for _ in 0..30 {
        let jobs = world.jobs(0, Behaviour::Stands(JobState::Paused));
        world.poll(&rules, &jobs);
        assert!(world.faults.len() == 2 && world.firing.is_empty());
    }
    assert!(world.faults[0].is_blind && world.faults[0].job == "minutes");
}

/// `minutes` reports these causes, and has not ruled out those. Its records are readable.
fn with_causes(mut jobs: Jobs, blind: &[&str], possible: &[&str]) -> Jobs {
    let job = jobs.get_mut("minutes").unwrap();
    if !blind.is_empty() {
        (job.input_health, job.blindness) = (InputHealth::Blind, Some(Blindness::default()));
    }
    if let Some(progress) = &mut job.progress {
        progress.blind_causes = blind.iter().map(|it| it.to_string()).collect();
        progress.possible_causes = possible.iter().map(|it| it.to_string()).collect();
    }
    jobs
}

proptest! {
    #![proptest_config(test_scale::cases(32))]

    #[test]
    fn a_cause_that_a_job_has_forgotten_holds_the_alert_until_it_is_ruled_out(
        restarts in prop::collection::vec((standstills(), 0..30, any::<bool>()), 1..4),
    ) {
        let (mut world, rules) = (World::default(), parse(RULES).unwrap());
        let pass = |world: &mut World, polls, behaviour, blind: &[&str], possible: &[&str]| {
            for _ in 0..polls {
                let jobs = with_causes(world.jobs(0, behaviour), blind, possible);
                world.poll(&rules, &jobs);
            }
        };
        pass(&mut world, 1, Behaviour::Works, &["a"], &["a", "optional"]);
        pass(&mut world, 1, Behaviour::Works, &["a", "b"], &["a", "b", "optional"]);
        for (standstill, polls, has_new_leader) in restarts {
            if has_new_leader {
                world.monitor = Monitor::default();
            }
            for _ in 0..polls {
                let mut jobs = world.jobs(0, standstill);
                jobs.get_mut("minutes").unwrap().input_health = InputHealth::Unknown;
                world.poll(&rules, &jobs);
            }
            pass(&mut world, 20, Behaviour::Works, &[], &["b", "optional"]);
            prop_assert!(world.faults[0].reason.ends_with("recovered from b"));
        }
        prop_assert!(world.written.iter().all(|(_, change)| change.state.is_firing()));
        pass(&mut world, 1, Behaviour::Works, &[], &["optional"]);
        prop_assert!(world.firing.is_empty() && world.faults.is_empty());
    }
}

#[test]
fn a_cause_outlasts_reports_that_are_no_evidence_against_it() {
    let reports: [fn(&mut Jobs); 3] = [
        // A broker of an earlier release runs the job.
        |jobs| jobs.get_mut("minutes").unwrap().progress = None,
        // It reads old records after a reset.
        |jobs| {
            let progress = jobs.get_mut("minutes").unwrap().progress.as_mut();
            progress.unwrap().is_catching_up = true;
        },
        // It has been deleted, and is applied again.
        |jobs| {
            jobs.remove("minutes");
            jobs.get_mut("hours").unwrap().state = JobState::Waiting;
        },
    ];
    for (case, report) in reports.into_iter().enumerate() {
        let (mut world, rules) = (World::default(), parse(RULES).unwrap());
        let jobs = world.jobs(0, Behaviour::Works);
        world.poll(&rules, &with_causes(jobs, &["a"], &["a"]));
        // Another cause has the alert written again.
        let mut jobs = world.jobs(0, Behaviour::Works);
        jobs.get_mut("alerts").unwrap().missed_records = 1;
        report(&mut jobs);
        world.poll(&rules, &jobs);
        for _ in 0..20 {
            let jobs = world.jobs(0, Behaviour::Works);
            world.poll(&rules, &with_causes(jobs, &[], &["a"]));
        }
        assert_eq!(world.firing.len(), 2, "case {case}");
        // A plain topic has taken the job's place.
        let mut jobs = world.jobs(0, Behaviour::Works);
        jobs.remove("minutes");
        world.poll(&rules, &jobs);
        assert!(world.firing.is_empty(), "case {case}");
    }
}

#[test]
fn a_reset_under_a_future_watermark_resolves_only_once_the_jobs_after_it_are_back() {
    let (mut world, rules) = (World::default(), parse(RULES).unwrap());
    let jobs = world.jobs(0, Behaviour::Works);
    world.poll(&rules, &with_causes(jobs, &["late"], &["late"]));
    for (ahead_ms, firing) in [(3_600_000, 2), (60_000, 0)] {
        let mut jobs = world.jobs(0, Behaviour::Works);
        jobs.get_mut("hours").unwrap().watermark_delay_ms = Some(-ahead_ms);
        world.poll(&rules, &jobs);
        assert_eq!(world.firing.len(), firing, "{ahead_ms}");
    }
}

#[test]
fn the_end_of_the_alert_names_the_job_and_the_cause() {
    let firing = step(RULES, &jobs(InputHealth::Blind), &[], 0);
    assert_eq!(
        step(RULES, &jobs(InputHealth::Sees), &firing, 1)[0].summary(),
        "Rule Many is evaluated again (before: in job minutes, all of the last 5 records are \
         unreadable)"
    );
}

#[test]
fn of_two_rules_with_one_name_only_the_one_that_does_not_fit_is_blind() {
    let text = "topic: alerts\nfrom: { topic: hours }\nrules:\n\
                - { alert: Many, expr: n > 5, labels: { severity: ticket } }\n\
                - { alert: Many, expr: gone > 9, labels: { severity: page } }\n";
    let hours = "topic: hours\nfrom: { topic: minutes }\ntime: record\n\
                 window: { tumbling: 1h }\naggregate: { n: count(*) }\n";
    let plan =
        compile_skipping_rules("alerts", &text.into(), |_| SourceTopic::of(Some(hours))).unwrap();
    let (mut world, rules) = (World::default(), parse(text).unwrap());
    let mut jobs = world.jobs(0, Behaviour::Works);
    let progress = jobs.get_mut("alerts").unwrap().progress.as_mut().unwrap();
    progress.skipped_rules = plan.rules.unwrap().skipped().clone();
    world.poll(&rules, &jobs);
    let [blind] = &world.firing[..] else {
        panic!("{:?}", world.firing);
    };
    assert_eq!(blind.label("severity"), Some("page"));
    let summary = blind.summary();
    assert!(
        summary.starts_with(r#"Rule Many{severity="page"} is blind"#),
        "{summary}"
    );
    assert_eq!(world.faults.len(), 1);
}
