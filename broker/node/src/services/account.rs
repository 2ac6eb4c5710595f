//! Charges one request to the quotas of its client, and finds the pause that the answer asks for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use streamgauge_cluster::controller::decide::{Refusal, TOPIC_PARTITIONS_MAX};
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::quota::Quota;
use streamgauge_security::throttle::{Limit, Throttles};
use streamgauge_security::{Caller, Policy};

use super::Broker;

/// As in Kafka, so that one slow request does not keep its client out for long.
const REQUEST_TIME_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Empty for a client without quotas, which then costs nothing.
#[derive(Clone, Default)]
pub struct Account(Option<Arc<Limited>>);

struct Limited {
    broker: Arc<Broker>,
    limits: BTreeMap<Quota, Limit>,
    pause_ms: AtomicI32,
}

fn throttles(broker: &Broker, quota: Quota) -> &Throttles {
    match quota {
        Quota::Mutations => &broker.mutation_throttles,
        _ => &broker.throttles,
    }
}

impl Account {
    pub fn of(broker: &Arc<Broker>, policy: &Policy, caller: &Caller, client_id: &str) -> Self {
        let shares = policy.quotas.of_client(&caller.principal.name, client_id);
        if shares.is_empty() {
            return Self(None);
        }
        let limits = shares.into_iter().map(|(quota, share)| {
            let name = (quota, share.user, share.client_id);
            (quota, throttles(broker, quota).limit(name, share.rate))
        });
        Self(Some(Arc::new(Limited {
            limits: limits.collect(),
            broker: Arc::clone(broker),
            pause_ms: AtomicI32::new(0),
        })))
    }

    /// Returns how much is left of the quota, if the client has one.
    pub fn charge(&self, quota: Quota, amount: f64) -> Option<f64> {
        let account = self.0.as_ref()?;
        let limit = *account.limits.get(&quota)?;
        let left = throttles(&account.broker, quota).charge(limit, amount, clock::steady_ms());
        let pause = match quota {
            Quota::RequestTime => limit.pause(left).min(REQUEST_TIME_PAUSE_MAX),
            _ => limit.pause(left),
        };
        let pause_ms = i32::try_from(pause.as_millis()).unwrap_or(i32::MAX);
        account.pause_ms.fetch_max(pause_ms, Ordering::Relaxed);
        Some(left)
    }

    /// The most that a fetch may return: what is left, and the quota of one more second. So a
    /// consumer pauses often and briefly, and does not fall out of its group.
    pub fn fetch_bytes_max(&self) -> Option<usize> {
        let rate = self.0.as_ref()?.limits.get(&Quota::FetchedBytes)?.rate;
        Some((self.charge(Quota::FetchedBytes, 0.0)? + rate.per_second()) as usize)
    }

    /// Counts partitions that are about to be created or deleted. Over the quota, clients that know
    /// the error are refused; others only have to pause (KIP-599).
    pub fn mutate(&self, partitions: usize, knows_error: bool) -> Result<(), Refusal> {
        if knows_error
            && self
                .charge(Quota::Mutations, 0.0)
                .is_some_and(|left| left < 0.0)
        {
            let reason = "The throttling quota has been exceeded.";
            return Err(Refusal::new(ErrorCode::ThrottlingQuotaExceeded, reason));
        }
        // The controller refuses larger numbers.
        if partitions <= TOPIC_PARTITIONS_MAX as usize {
            self.charge(Quota::Mutations, partitions as f64);
        }
        Ok(())
    }

    /// The longest pause that any of the charges so far demands.
    pub fn throttle_time_ms(&self) -> i32 {
        self.0
            .as_ref()
            .map_or(0, |account| account.pause_ms.load(Ordering::Relaxed))
    }

    pub fn pause(&self) -> Duration {
        Duration::from_millis(self.throttle_time_ms().unsigned_abs().into())
    }

    pub fn is_limited(&self) -> bool {
        self.0.is_some()
    }

    /// Does some work, and charges the time that it takes.
    pub fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        self.charge(Quota::RequestTime, begun.elapsed().as_secs_f64() * 100.0);
        done
    }
}
