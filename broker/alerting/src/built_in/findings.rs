//! Determines which problems a cluster has at one moment, and which checks are inconclusive.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_common::message::grouped;
use streamgauge_jobs::status::{JobState, JobSummary};
use streamgauge_process::clock::ClockError;
use streamgauge_replica::topics::ALERT_STATE_TOPIC;

use super::{Key, Kind, Machine};
use crate::alert::Time;
use crate::alert::bounds::truncated;

/// `JobNearLimit` fires from the first percentage of a limit, and resolves below the second.
const LIMIT_PERCENT: u128 = 80;
const LIMIT_RECOVERED_PERCENT: u128 = 75;
/// A disk alert resolves this many percentage points below its threshold.
const DISK_HYSTERESIS_PERCENT: u64 = 2;
/// A running broker's replicas get this multiple of the alert delay to catch up, as after a
/// restart.
const CATCH_UP_DELAYS: i64 = 5;
const PARTITIONS_NAMED: usize = 3;
const SUMMARY_BYTES_MAX: usize = 1_024;
const DAY_MS: i64 = 86_400_000;

/// The state of the cluster as observed by one broker.
#[derive(Debug, Default)]
pub struct Observation {
    pub observer: i32,
    pub brokers: BTreeMap<i32, Broker>,
    /// `None` if the observer cannot reach a majority, since it may itself be cut off.
    pub workload: Option<Workload>,
    pub is_notifier_down: bool,
    /// The receivers whose latest delivery has failed; `None` unless the observer is the notifier.
    pub failing_receivers: Option<Vec<FailingReceiver>>,
    /// The alerts that the notifier has no room for. `None` unless the observer is the notifier.
    pub left_out: Option<LeftOut>,
    pub clock_errors: BTreeMap<i32, ClockError>,
}

#[derive(Debug)]
pub struct FailingReceiver {
    pub name: String,
    pub error: String,
    /// False if nothing is left to send, so no retry will show whether the failure persists.
    pub is_retried: bool,
}

/// The active alerts that the notifier has left out because it has reached its limits.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeftOut {
    pub count: usize,
    /// Whether there may be more than were counted.
    pub is_partial: bool,
    /// The most frequent name among these alerts, and its count.
    pub most: (String, usize),
    /// Whether the shared capacity is used up, so that new alerts depend on the reserve.
    pub is_crowded: bool,
}

#[derive(Debug)]
pub enum Broker {
    Down,
    /// A running broker with its machine's readings, or `None` until it has taken them.
    Up(Option<Machine>),
}

#[derive(Debug, Default)]
pub struct Workload {
    /// Partitions without a leader, by the broker of their first offline (or else first) replica.
    pub offline: BTreeMap<i32, Partitions>,
    /// Replicas that are out of sync, by their broker.
    pub out_of_sync: BTreeMap<i32, Partitions>,
    pub jobs: Vec<JobSummary>,
    /// The jobs that a broker has paused automatically, as opposed to a user.
    pub paused_by_brokers: BTreeSet<String>,
}

/// A count of partitions, with the names of the first ones.
#[derive(Debug, Default)]
pub struct Partitions {
    count: usize,
    names: Vec<String>,
}

impl Partitions {
    pub fn add(&mut self, topic: &str, index: i32) {
        self.count += 1;
        if self.names.len() < PARTITIONS_NAMED {
            self.names.push(format!("{topic}-{index}"));
        }
    }

    fn text(&self) -> String {
        match self.count - self.names.len() {
            0 => self.names.join(", "),
            more => format!("{} and {more} more", self.names.join(", ")),
        }
    }
}

#[derive(Debug)]
pub(super) struct Finding {
    pub summary: String,
    /// How long the problem must last before the alert fires.
    pub delay_ms: i64,
}

/// The result of checking an observation. An alert that is in neither collection is healthy.
#[derive(Debug)]
pub struct Findings {
    pub(super) wrong: BTreeMap<Key, Finding>,
    /// The alerts that keep their current state, by kind and subject. `None` means all subjects.
    undecided: BTreeSet<(Kind, Option<String>)>,
    /// The setting `streamgauge.alert.delay.ms`.
    pub(super) delay_ms: i64,
}

impl Findings {
    pub fn of(seen: &Observation, delay_ms: i64, now_ms: i64) -> Findings {
        let mut findings = Findings {
            wrong: BTreeMap::new(),
            undecided: BTreeSet::new(),
            delay_ms,
        };
        for (id, broker) in &seen.brokers {
            findings.check_broker(seen, *id, broker, now_ms);
        }
        match &seen.workload {
            Some(workload) => findings.check_workload(seen, workload),
            None => {
                let partitions = [Kind::PartitionsOffline, Kind::PartitionsUnderReplicated];
                let jobs = [Kind::JobStopped, Kind::JobNearLimit];
                let kinds = partitions.into_iter().chain(jobs);
                findings.undecided.extend(kinds.map(|kind| (kind, None)));
            }
        }
        match &seen.failing_receivers {
            Some(failing) => failing.iter().for_each(|it| findings.check_receiver(it)),
            None => findings.undecided.extend([(Kind::ReceiverFailing, None)]),
        }
        findings.check_admission(seen.left_out.as_ref());
        if seen.is_notifier_down {
            let summary = format!(
                "The alerts of rules and links are neither sent nor listed: {ALERT_STATE_TOPIC} \
                 has no leader that can write. Broker {} sends the built-in alerts meanwhile",
                seen.observer
            );
            let key = Key::new(Kind::NotifierDown, ALERT_STATE_TOPIC);
            findings.add(key, delay_ms, &summary);
        }
        findings
    }

    pub(super) fn is_undecided(&self, key: &Key) -> bool {
        let mut scopes = [None, key.subject().cloned()].into_iter();
        scopes.any(|subject| self.undecided.contains(&(key.kind, subject)))
    }

    fn add(&mut self, key: Key, delay_ms: i64, summary: &str) {
        let summary = truncated(summary, SUMMARY_BYTES_MAX);
        let finding = Finding { summary, delay_ms };
        self.wrong.entry(key).or_insert(finding);
    }

    fn leave_undecided(&mut self, kind: Kind, subject: impl ToString) {
        self.undecided.insert((kind, Some(subject.to_string())));
    }

    fn check_broker(&mut self, seen: &Observation, id: i32, broker: &Broker, now_ms: i64) {
        if let Broker::Down = broker {
            let observer = seen.observer;
            let summary = match seen.workload {
                Some(_) => format!("Broker {id} is down. See: streamgauge broker list"),
                None => format!(
                    "Broker {id} is down, or broker {observer} is cut off: it reaches no majority \
                     of the cluster"
                ),
            };
            self.add(Key::new(Kind::BrokerDown, id), self.delay_ms, &summary);
            self.leave_undecided(Kind::ClockSkewed, id);
        } else if let Some(error) = seen.clock_errors.get(&id) {
            self.check_clock(id, *error);
        }
        let Broker::Up(Some(machine)) = broker else {
            self.leave_undecided(Kind::DiskNearlyFull, id);
            self.leave_undecided(Kind::RemoteStoreFailing, id);
            self.leave_undecided(Kind::DeadLettersFailing, id);
            return self.leave_undecided(Kind::CertificateExpiring, id);
        };
        self.check_disk(id, machine);
        self.check_certificates(id, machine, now_ms);
        self.check_dead_letters(id, machine);
        if let Some(summary) = &machine.overdue_save_point {
            self.add(
                Key::new(Kind::BackupBehind, "remote"),
                self.delay_ms,
                summary,
            );
        }
        if let Some(failure) = &machine.remote_failure {
            let summary = format!(
                "The remote store fails on broker {id}, so tiered topics may fill its disk, \
                 readers of old records may wait, and backups fall behind. It fails for {failure}"
            );
            let key = Key::new(Kind::RemoteStoreFailing, id);
            self.add(key, self.delay_ms, &summary);
        }
    }

    /// Reports clock skew, after a short delay, since clocks that are set together never change at
    /// exactly the same moment.
    fn check_clock(&mut self, id: i32, error: ClockError) {
        let size = rough_duration(error.ahead_ms.unsigned_abs());
        let side = if error.ahead_ms > 0 {
            "ahead of"
        } else {
            "behind"
        };
        let effect = match error.has_majority {
            true => "most brokers, so it deletes nothing by age",
            false => "another broker, and no broker deletes by age while no majority agrees",
        };
        let summary = format!(
            "The clock of broker {id} is {size} {side} {effect}. Check its time synchronization"
        );
        self.add(Key::new(Kind::ClockSkewed, id), self.delay_ms / 6, &summary);
    }

    fn check_admission(&mut self, left_out: Option<&LeftOut>) {
        // Stay undecided while crowded: a new leader cannot tell what its predecessor has left out.
        let Some(left_out) = left_out.filter(|it| it.count > 0 || !it.is_crowded) else {
            return self.leave_undecided(Kind::AlertsLeftOut, ALERT_STATE_TOPIC);
        };
        if left_out.count > 0 {
            let least = if left_out.is_partial { "at least " } else { "" };
            let (name, named) = &left_out.most;
            let [count, named] = [left_out.count, *named].map(|it| grouped(it as u64));
            let summary = format!(
                "There are too many alerts, so nobody is notified of {least}{count}, {named} of \
                 them named {name}. Alert on fewer groups"
            );
            let key = Key::new(Kind::AlertsLeftOut, ALERT_STATE_TOPIC);
            self.add(key, 0, &summary);
        }
    }

    /// Reports a failing receiver. The summary includes only the error's HTTP status, since its
    /// text may quote a URL or a secret.
    fn check_receiver(&mut self, receiver: &FailingReceiver) {
        let name = &receiver.name;
        if !receiver.is_retried {
            return self.leave_undecided(Kind::ReceiverFailing, name);
        }
        let answer = receiver.error.strip_prefix("answered ");
        let status = answer.and_then(|it| it.get(..3)?.parse::<u16>().ok());
        let status = status.map_or_else(String::new, |it| format!(" with status {it}"));
        let summary = format!(
            "Notifications to receiver {name} keep failing{status}. See: streamgauge alert list"
        );
        self.add(
            Key::new(Kind::ReceiverFailing, name),
            self.delay_ms,
            &summary,
        );
    }

    /// Reports dead letter failures without delay: a broker lists only losses and lasting failures.
    fn check_dead_letters(&mut self, id: i32, machine: &Machine) {
        for (group, failure) in &machine.dead_letter_failures {
            let summary = format!(
                "Dead letters of share group {group} {failure}. Check that topic, and the group's \
                 errors.deadletterqueue.topic.name. The log of broker {id} has offsets"
            );
            let mut key = Key::new(Kind::DeadLettersFailing, id);
            key.group.insert("consumergroup".to_owned(), group.clone());
            self.add(key, 0, &summary);
        }
    }

    /// Reports a nearly full disk. The delay is shorter, since it need not outlast a restart.
    fn check_disk(&mut self, id: i32, machine: &Machine) {
        let percent_max = machine.disk_percent_max;
        match machine.disk.map(|disk| disk.percent()) {
            Some(percent) if percent > percent_max => {
                let summary = format!(
                    "The disk of broker {id} is {percent} % full. Enlarge it, lower the retention \
                     of topics, or move partitions"
                );
                let key = Key::new(Kind::DiskNearlyFull, id);
                self.add(key, self.delay_ms / 4, &summary);
            }
            _ if percent_max >= 100 => {}
            Some(percent) if percent + DISK_HYSTERESIS_PERCENT <= percent_max => {}
            _ => self.leave_undecided(Kind::DiskNearlyFull, id),
        }
    }

    /// Reports expiring certificates: one alert for each store, about the one that expires first.
    fn check_certificates(&mut self, id: i32, machine: &Machine, now_ms: i64) {
        let warning_ms = machine.certificate_days_min.saturating_mul(DAY_MS);
        for certificate in &machine.certificates {
            let left_ms = certificate.not_after_ms.saturating_sub(now_ms);
            if left_ms > warning_ms {
                continue;
            }
            let (listener, store) = (&certificate.listener, &certificate.store);
            let summary = format!(
                "A certificate in the {store} of listener {listener} on broker {id} {} at {}: {}",
                if left_ms > 0 { "expires" } else { "expired" },
                Time::new(certificate.not_after_ms),
                certificate.subject
            );
            let mut key = Key::new(Kind::CertificateExpiring, id);
            key.group.insert("listener".to_owned(), listener.clone());
            key.group.insert("store".to_owned(), store.clone());
            self.add(key, self.delay_ms / 4, &summary);
        }
    }

    /// Checks partitions and jobs. Partitions are counted by broker, since a cluster-wide count
    /// would stay above zero throughout a rolling restart.
    fn check_workload(&mut self, seen: &Observation, workload: &Workload) {
        for (id, partitions) in &workload.offline {
            let names = partitions.text();
            let summary = format!("Partitions of broker {id} have no leader: {names}");
            let key = Key::new(Kind::PartitionsOffline, id);
            self.add(key, self.delay_ms, &summary);
        }
        for (id, partitions) in &workload.out_of_sync {
            let delays = match seen.brokers.get(id) {
                Some(Broker::Up(_)) => CATCH_UP_DELAYS,
                _ => 1,
            };
            let names = partitions.text();
            let summary = format!("Replicas on broker {id} are out of sync: {names}");
            let key = Key::new(Kind::PartitionsUnderReplicated, id);
            self.add(key, self.delay_ms * delays, &summary);
        }
        for job in &workload.jobs {
            self.check_job(job, workload.paused_by_brokers.contains(&job.topic));
        }
    }

    fn check_job(&mut self, job: &JobSummary, is_paused_by_broker: bool) {
        let name = &job.topic;
        let stopped = match job.state {
            JobState::Running => None,
            JobState::Paused if !is_paused_by_broker => return,
            JobState::Paused => Some("was paused by a broker"),
            JobState::Failed => Some("has failed"),
            JobState::Restarting => Some("keeps restarting"),
            JobState::Waiting => Some("is waiting"),
            JobState::Unknown | JobState::Elsewhere => {
                self.leave_undecided(Kind::JobStopped, name);
                None
            }
        };
        if let Some(stopped) = stopped {
            let reason = job.reason.as_deref().unwrap_or("no reason is known");
            let summary =
                format!("Job {name} {stopped}: {reason}. See: streamgauge job describe {name}");
            self.add(Key::new(Kind::JobStopped, name), self.delay_ms, &summary);
        }
        let Some(usage) = &job.limit_use else {
            if job.state != JobState::Running {
                self.leave_undecided(Kind::JobNearLimit, name);
            }
            return;
        };
        match u128::from(usage.used) * 100 / u128::from(usage.max.max(1)) {
            percent @ LIMIT_PERCENT.. => {
                let summary = format!(
                    "Job {name} is at {percent} % of {}, and stalls above that limit. See: \
                     streamgauge job describe {name}",
                    usage.limit
                );
                // Fire without delay: a window's state peaks only briefly, but the peak stops the
                // job.
                self.add(Key::new(Kind::JobNearLimit, name), 0, &summary);
            }
            LIMIT_RECOVERED_PERCENT.. => self.leave_undecided(Kind::JobNearLimit, name),
            _ => {}
        }
    }
}

/// Formats a duration, rounded to the largest unit of which it has at least two, or to seconds.
fn rough_duration(time_ms: u64) -> String {
    let units = [
        (DAY_MS.unsigned_abs(), "days"),
        (3_600_000, "hours"),
        (60_000, "minutes"),
    ];
    let fitting = units
        .into_iter()
        .find(|(unit_ms, _)| time_ms >= 2 * unit_ms - unit_ms / 60);
    let (unit_ms, name) = fitting.unwrap_or((1_000, "seconds"));
    format!("{} {name}", grouped((time_ms + unit_ms / 2) / unit_ms))
}
