//! Charges one request to its client's quotas, and computes the throttle time for the response.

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

/// Caps the throttle time for request time, as in Kafka, so that one slow request does not block
/// its client for long.
const REQUEST_TIME_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The quota accounting of one request. It is empty, and costs nothing, for a client without
/// quotas.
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

    /// Charges `amount` to a quota. Returns what is left, or `None` if the client has no such
    /// quota.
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

    /// The byte limit for a fetch: the remaining quota plus one second's worth. A consumer is then
    /// throttled often but briefly, and does not drop out of its group.
    pub fn fetch_bytes_max(&self) -> Option<usize> {
        let rate = self.0.as_ref()?.limits.get(&Quota::FetchedBytes)?.rate;
        Some((self.charge(Quota::FetchedBytes, 0.0)? + rate.per_second()) as usize)
    }

    /// Charges the mutation quota for partitions that are about to be created or deleted. Over the
    /// quota, a client that supports the error (`knows_error`) is refused; others are only
    /// throttled (KIP-599).
    pub fn mutate(&self, partitions: usize, knows_error: bool) -> Result<(), Refusal> {
        if knows_error
            && self
                .charge(Quota::Mutations, 0.0)
                .is_some_and(|left| left < 0.0)
        {
            let reason = "The throttling quota has been exceeded.";
            return Err(Refusal::new(ErrorCode::ThrottlingQuotaExceeded, reason));
        }
        // Do not charge for larger counts, which the controller refuses anyway.
        if partitions <= TOPIC_PARTITIONS_MAX as usize {
            self.charge(Quota::Mutations, partitions as f64);
        }
        Ok(())
    }

    /// The longest throttle time that any charge so far requires.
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

    /// Runs `work`, and charges its duration to the request time quota.
    pub fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        self.charge(Quota::RequestTime, begun.elapsed().as_secs_f64() * 100.0);
        done
    }
}
