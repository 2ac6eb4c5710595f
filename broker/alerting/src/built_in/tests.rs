use std::sync::Arc;

use proptest::prelude::*;
use streamgauge_jobs::limits::LimitUse;
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_process::clock::ClockError;

use super::findings::{Broker, FailingReceiver, Findings, LeftOut, Observation, Workload};
use super::timers::Timers;
use super::*;

const DELAY_MS: i64 = 60_000;
const ROUND_MS: i64 = 5_000;
const DAY_MS: i64 = 86_400_000;

/// The timers with a notifier's state that stores every change.
#[derive(Default)]
struct Run {
    timers: Timers,
    firing: Vec<Arc<Change>>,
    now_ms: i64,
}

impl Run {
    /// Returns the transitions, as `+BrokerDown 2` and `-BrokerDown 2`.
    fn see(&mut self, seen: &Observation, seconds: i64) -> Vec<String> {
        let mut transitions = Vec::new();
        for _ in 0..seconds * 1_000 / ROUND_MS {
            self.now_ms += ROUND_MS;
            let findings = Findings::of(seen, DELAY_MS, self.now_ms);
            let changes = (self.timers).step(&findings, &self.firing, ROUND_MS, self.now_ms);
            for change in changes {
                let known = self.firing.len();
                self.firing.retain(|it| Key::of(it) != Key::of(&change));
                let key = Key::of(&change).unwrap();
                let name = format!("{} {}", change.alert, key.subject().unwrap());
                if !change.state.is_firing() {
                    transitions.push(format!("-{name}"));
                    continue;
                }
                transitions.extend((self.firing.len() == known).then(|| format!("+{name}")));
                self.firing.push(Arc::new(change));
            }
        }
        transitions
    }
}

const NOTHING: [&str; 0] = [];

fn machine(used_bytes: u64) -> Machine {
    Machine {
        disk: Some(DiskUsage {
            used_bytes,
            available_bytes: 100 - used_bytes,
        }),
        certificates: Vec::new(),
        remote_failure: None,
        overdue_save_point: None,
        dead_letter_failures: Default::default(),
        disk_percent_max: 85,
        certificate_days_min: 14,
    }
}

fn healthy() -> Observation {
    let brokers = (1..=3).map(|id| (id, Broker::Up(Some(machine(10)))));
    Observation {
        observer: 1,
        brokers: brokers.collect(),
        workload: Some(Workload::default()),
        is_notifier_down: false,
        failing_receivers: Some(Vec::new()),
        left_out: Some(LeftOut::default()),
        clock_errors: BTreeMap::new(),
    }
}

fn with_broker(id: i32, broker: Broker) -> Observation {
    let mut seen = healthy();
    seen.brokers.insert(id, broker);
    seen
}

fn catching_up(id: i32) -> Observation {
    let mut seen = healthy();
    let out_of_sync = &mut seen.workload.as_mut().unwrap().out_of_sync;
    out_of_sync.entry(id).or_default().add("orders", 0);
    seen
}

fn down(id: i32) -> Observation {
    let mut seen = catching_up(id);
    seen.brokers.insert(id, Broker::Down);
    let offline = &mut seen.workload.as_mut().unwrap().offline;
    offline.entry(id).or_default().add("single", id);
    seen
}

fn with_job(state: JobState, percent: Option<u64>) -> Observation {
    let mut job = JobStatus::default().summary();
    (job.topic, job.state) = ("sums".to_owned(), state);
    job.limit_use = percent.map(|used| LimitUse::new("limits.state", used, 100));
    let mut seen = healthy();
    seen.workload.as_mut().unwrap().jobs.push(job);
    seen
}

#[test]
fn the_table_is_in_the_order_of_the_kinds_and_the_manual_has_each() {
    let manual = include_str!("../../../../docs/operations/self-monitoring.md");
    for (kind, name, ..) in KINDS {
        assert_eq!(kind.name(), name);
        assert!(manual.contains(&format!("\n| `{name}` |")), "{name}");
    }
}

#[test]
fn a_rolling_restart_fires_nothing_and_a_lasting_outage_fires_once() {
    let mut run = Run::default();
    for id in 1..=3 {
        assert_eq!(run.see(&down(id), 55), NOTHING);
        assert_eq!(run.see(&catching_up(id), 200), NOTHING);
    }
    assert_eq!(run.see(&healthy(), 300), NOTHING);
    let kinds = [
        "BrokerDown 2",
        "PartitionsOffline 2",
        "PartitionsUnderReplicated 2",
    ];
    assert_eq!(run.see(&down(2), 65), kinds.map(|it| format!("+{it}")));
    assert_eq!(run.see(&down(2), 3_600), NOTHING);
    assert_eq!(run.see(&healthy(), 35), kinds.map(|it| format!("-{it}")));
    let lagging = run.see(&catching_up(3), 305);
    assert_eq!(lagging, ["+PartitionsUnderReplicated 3"]);
}

#[test]
fn a_job_has_stopped_unless_it_runs_or_a_person_has_paused_it() {
    for state in [JobState::Failed, JobState::Waiting, JobState::Restarting] {
        let mut run = Run::default();
        assert_eq!(run.see(&with_job(state, None), 65), ["+JobStopped sums"]);
        assert_eq!(run.see(&with_job(JobState::Unknown, None), 600), NOTHING);
        let paused = with_job(JobState::Paused, Some(99));
        assert_eq!(run.see(&paused, 600), ["-JobStopped sums"]);
    }
    let mut paused = with_job(JobState::Paused, None);
    let workload = paused.workload.as_mut().unwrap();
    workload.paused_by_brokers.insert("sums".to_owned());
    assert_eq!(Run::default().see(&paused, 65), ["+JobStopped sums"]);
}

#[test]
fn a_job_that_fails_most_of_the_time_fires_once() {
    let (mut run, mut transitions) = (Run::default(), Vec::new());
    for _ in 0..50 {
        transitions.extend(run.see(&with_job(JobState::Restarting, None), 25));
        transitions.extend(run.see(&with_job(JobState::Running, None), 5));
    }
    assert_eq!(transitions, ["+JobStopped sums"]);
}

#[test]
fn the_peaks_of_windows_are_one_alert_about_the_limit() {
    let mut run = Run::default();
    let mut at = |percent, seconds| run.see(&with_job(JobState::Running, Some(percent)), seconds);
    assert_eq!(at(79, 600), NOTHING);
    assert_eq!(at(80, 5), ["+JobNearLimit sums"]);
    for (percent, seconds) in [(10, 55), (90, 5), (75, 600)] {
        assert_eq!(at(percent, seconds), NOTHING);
    }
    assert_eq!(at(74, 125), ["-JobNearLimit sums"]);
}

#[test]
fn the_alert_of_a_disk_has_its_present_usage_and_outlasts_a_restart() {
    let mut run = Run::default();
    let at = |percent| with_broker(2, Broker::Up(Some(machine(percent))));
    assert_eq!(run.see(&at(85), 600), NOTHING);
    assert_eq!(run.see(&at(86), 20), ["+DiskNearlyFull 2"]);
    assert_eq!(run.see(&at(93), 5), NOTHING);
    assert!(run.firing[0].summary().contains("is 93 % full"));
    assert_eq!(run.see(&with_broker(2, Broker::Down), 55), NOTHING);
    assert_eq!(run.see(&at(84), 600), NOTHING);
    assert_eq!(run.see(&at(83), 35), ["-DiskNearlyFull 2"]);
}

#[test]
fn a_store_fires_for_its_first_certificate_to_expire() {
    let with = |days: [i64; 2]| {
        let certificates = days.map(|days| Certificate {
            listener: "SSL".to_owned(),
            store: "keystore".to_owned(),
            subject: format!("CN={days}"),
            serial: String::new(),
            not_after_ms: days * DAY_MS,
        });
        let machine = Machine {
            certificates: certificates.into(),
            ..machine(10)
        };
        with_broker(3, Broker::Up(Some(machine)))
    };
    let mut run = Run::default();
    assert_eq!(run.see(&with([15, 16]), 600), NOTHING);
    assert_eq!(run.see(&with([0, 3]), 20), ["+CertificateExpiring 3"]);
    let summary = run.firing[0].summary();
    assert!(summary.ends_with("expired at 1970-01-01T00:00:00.000Z: CN=0"));
    assert_eq!(run.see(&with([90, 900]), 35), ["-CertificateExpiring 3"]);
}

#[test]
fn a_remote_store_that_keeps_failing_fires_for_its_broker() {
    let failing = Machine {
        remote_failure: Some("partition t-0: refused".to_owned()),
        ..machine(10)
    };
    let [failing, working] = [failing, machine(10)].map(|it| with_broker(3, Broker::Up(Some(it))));
    let mut run = Run::default();
    assert_eq!(run.see(&failing, 20), NOTHING);
    assert_eq!(run.see(&failing, 60), ["+RemoteStoreFailing 3"]);
    assert!(run.firing[0].summary().ends_with("partition t-0: refused"));
    assert_eq!(run.see(&working, 60), ["-RemoteStoreFailing 3"]);
}

#[test]
fn a_dropped_dead_letter_fires_at_once_for_its_group() {
    let failure = "from orders to dlq.ordres are dropped: the topic does not exist";
    let failing = Machine {
        dead_letter_failures: [("workers".to_owned(), failure.to_owned())].into(),
        ..machine(10)
    };
    let mut run = Run::default();
    let failing = with_broker(3, Broker::Up(Some(failing)));
    assert_eq!(run.see(&failing, 5), ["+DeadLettersFailing 3"]);
    assert_eq!(run.firing[0].labels["consumergroup"], "workers");
    assert!(run.firing[0].summary().contains(failure));
    assert_eq!(run.see(&with_broker(3, Broker::Up(None)), 60), NOTHING);
    assert_eq!(run.see(&healthy(), 60), ["-DeadLettersFailing 3"]);
}

#[test]
fn a_receiver_fires_while_its_retries_fail_and_its_error_is_not_quoted() {
    let failing = |is_retried| Observation {
        failing_receivers: Some(vec![FailingReceiver {
            name: "ops".to_owned(),
            error: "answered 404 Not Found: no /secret".to_owned(),
            is_retried,
        }]),
        ..healthy()
    };
    let mut run = Run::default();
    assert_eq!(run.see(&failing(false), 120), NOTHING);
    assert_eq!(run.see(&failing(true), 70), ["+ReceiverFailing ops"]);
    let summary = run.firing[0].summary();
    assert!(summary.contains("404") && !summary.contains("secret"));
    assert_eq!(run.see(&failing(false), 120), NOTHING);
    assert_eq!(run.see(&healthy(), 60), ["-ReceiverFailing ops"]);
}

#[test]
fn a_reading_of_another_release_is_readable() {
    let machine: Machine = serde_json::from_str(r#"{"of_a_later_release":1}"#).unwrap();
    assert!(machine.dead_letter_failures.is_empty());
}

#[test]
fn a_broker_without_a_majority_resolves_nothing_that_it_cannot_see() {
    let mut run = Run::default();
    run.see(&with_job(JobState::Failed, Some(90)), 65);
    let mut alone = with_broker(2, Broker::Down);
    (alone.workload, alone.is_notifier_down) = (None, true);
    let expected = ["+BrokerDown 2", "+NotifierDown __alert_state"];
    assert_eq!(run.see(&alone, 600), expected);
}

#[test]
fn a_rule_with_the_name_of_a_built_in_alert_is_not_one() {
    let mut change = crate::alert::tests::change("elm", crate::alert::State::Firing);
    LINK_DOWN.clone_into(&mut change.alert);
    assert!(!is_brokers_own(&change));
    change.source.clear();
    assert!(is_brokers_own(&change));
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// Each stretch is a state of broker 2, its length in rounds, and whether a new leader sees it.
    #[test]
    fn an_alert_follows_lasting_states_and_no_change_of_leader(
        stretches in prop::collection::vec((any::<bool>(), 1..20_i64, any::<bool>()), 1..40),
    ) {
        let (mut run, mut down_ms) = (Run::default(), 0);
        for (is_down, rounds, is_new_leader) in stretches {
            if is_new_leader {
                run.timers = Timers::default();
            }
            let was_firing = !run.firing.is_empty();
            let seen = if is_down { with_broker(2, Broker::Down) } else { healthy() };
            let length_ms = rounds * ROUND_MS;
            let transitions = run.see(&seen, length_ms / 1_000);
            down_ms += if is_down { length_ms } else { 0 };
            prop_assert!(transitions.len() <= usize::from(is_down != was_firing));
            prop_assert!(down_ms > DELAY_MS || transitions.is_empty());
            if length_ms > DELAY_MS {
                prop_assert_eq!(!run.firing.is_empty(), is_down);
            }
        }
    }
}

#[test]
fn a_wrong_clock_fires_within_half_a_minute_with_its_error() {
    for (ahead_ms, size) in [
        (61_000, "61 seconds ahead of"),
        (299_990, "5 minutes ahead of"),
        (-7_199_990, "2 hours behind"),
        (365 * DAY_MS, "365 days ahead of"),
    ] {
        let (mut run, mut seen) = (Run::default(), healthy());
        let has_majority = true;
        seen.clock_errors.insert(
            2,
            ClockError {
                ahead_ms,
                has_majority,
            },
        );
        assert_eq!(run.see(&seen, 20), ["+ClockSkewed 2"]);
        let summary = run.firing[0].summary();
        assert!(
            summary.starts_with(&format!("The clock of broker 2 is {size} most")),
            "{summary}"
        );
        assert_eq!(run.see(&with_broker(2, Broker::Down), 50), NOTHING);
        assert_eq!(run.see(&healthy(), 40), ["-ClockSkewed 2"]);
    }
}

#[test]
fn alerts_that_are_left_out_fire_until_there_is_room() {
    let seeing = |count, named| Observation {
        left_out: Some(LeftOut {
            count,
            most: ("Scan".to_owned(), named),
            is_crowded: true,
            is_partial: false,
        }),
        ..healthy()
    };
    let mut run = Run::default();
    assert_eq!(run.see(&seeing(0, 0), 60), NOTHING);
    assert_eq!(
        run.see(&seeing(1_002, 1_000), 5),
        ["+AlertsLeftOut __alert_state"]
    );
    assert!(
        run.firing[0]
            .summary()
            .contains("of 1,002, 1,000 of them named Scan.")
    );
    // As a new leader sees it.
    assert_eq!(run.see(&seeing(0, 0), 600), NOTHING);
    assert_eq!(run.see(&healthy(), 40), ["-AlertsLeftOut __alert_state"]);
}
