//! Client telemetry (KIP-714): the subscriptions of clients, and the metrics that they have pushed.
//!
//! A client requests its subscription and receives the metrics to push, an interval and a
//! subscription id, which it sends with each push. The id is derived only from the subscription and
//! the client, so any broker can compute it. After a subscription changes, the old id is rejected
//! and the client requests it again. The rules and error codes follow Kafka's
//! `ClientMetricsManager`.
//!
//! Nothing here is replicated: a client that goes to another broker pushes its metrics there.

pub mod otlp;
pub mod report;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_config::ConfigMap;
use streamgauge_config::client_metrics::{PUSH_INTERVAL_MS, Subscription};
use streamgauge_process::ids::to_base64;
use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use otlp::Pushed;
use report::Report;

/// Maximum number of tracked clients, as in Kafka. Beyond it, the least recently active client is
/// evicted, preferably one without metrics.
const CLIENTS_MAX: usize = 16_384;
/// Memory limit for the metrics of all clients together.
const REPORT_BYTES_MAX: usize = 64 << 20;
/// A client expires after three push intervals without activity, but no sooner than this.
const SILENCE_MS_MIN: i64 = 60_000;
/// Client ids, software names and software versions are truncated to this length.
const NAME_CHARS_MAX: usize = 256;
/// The subscription entry that matches all metrics.
const ALL: &str = "*";

/// The subscriptions of the cluster, by name, as the metadata has them.
pub type Subscriptions = Arc<BTreeMap<String, ConfigMap>>;

/// What is known of a client from its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    pub client_id: String,
    pub software_name: String,
    pub software_version: String,
    pub address: SocketAddr,
}

impl Client {
    fn property(&self, instance_id: Uuid, name: &str) -> String {
        match name {
            "client_instance_id" => to_base64(instance_id),
            "client_id" => self.client_id.clone(),
            "client_software_name" => self.software_name.clone(),
            "client_software_version" => self.software_version.clone(),
            "client_source_address" => self.address.ip().to_canonical().to_string(),
            "client_source_port" => self.address.port().to_string(),
            _ => String::new(),
        }
    }

    /// Truncates the client's id, software name and version, which it may send at any length.
    fn bounded(mut self) -> Client {
        for name in [
            &mut self.client_id,
            &mut self.software_name,
            &mut self.software_version,
        ] {
            if let Some((end, _)) = name.char_indices().nth(NAME_CHARS_MAX) {
                name.truncate(end);
            }
        }
        self
    }
}

/// A client's effective subscription: the metrics to push, and the push interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub subscription_id: i32,
    /// Metric name prefixes. If empty, the client pushes nothing.
    pub metrics: Vec<String>,
    pub interval_ms: i32,
}

/// The fields of a push request, apart from its metrics.
#[derive(Debug, Clone, Copy)]
pub struct Push {
    pub instance_id: Uuid,
    pub subscription_id: i32,
    pub is_last: bool,
}

/// A client with the metrics that it has pushed.
#[derive(Debug, Clone)]
pub struct Reporting {
    pub instance_id: Uuid,
    pub client: Client,
    pub report: Arc<Report>,
}

#[derive(Debug)]
struct Instance {
    client: Client,
    /// The [`State::version`] from which `wanted` was computed.
    version: u64,
    wanted: Wanted,
    asked_at_ms: i64,
    pushed_at_ms: i64,
    has_ended: bool,
    /// Set after some errors, to let the client request its subscription again without throttling.
    may_ask: bool,
    expires_at_ms: i64,
    report: Option<Arc<Report>>,
    /// The time at which `report` becomes too old to be shown.
    report_until_ms: i64,
}

impl Instance {
    /// The period of inactivity after which the client expires.
    fn silence_ms(&self) -> i64 {
        let silence_ms = i64::from(self.wanted.interval_ms) * 3;
        silence_ms.max(SILENCE_MS_MIN)
    }
}

#[derive(Debug, Default)]
struct State {
    source: Subscriptions,
    subscriptions: Vec<Subscription>,
    /// Counts the changes of the subscriptions.
    version: u64,
    instances: HashMap<Uuid, Instance>,
    /// The number of clients at which the next new client triggers a scan for expired ones.
    look_at_length: usize,
    /// The approximate memory size of all reports.
    bytes: usize,
    left_out: u64,
}

/// The telemetry state of this broker's clients. Times are in milliseconds since the epoch.
#[derive(Debug, Default)]
pub struct Telemetry(Mutex<State>);

impl Telemetry {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a client's subscription. Fails if the client requests it again too soon.
    pub fn ask(
        &self,
        instance_id: Uuid,
        client: Client,
        subscriptions: &Subscriptions,
        now_ms: i64,
    ) -> Result<Wanted, ErrorCode> {
        let mut state = self.state();
        let instance = state.instance(instance_id, client, subscriptions, now_ms);
        let last_ms = instance.asked_at_ms.max(instance.pushed_at_ms);
        if now_ms.saturating_sub(last_ms) >= i64::from(instance.wanted.interval_ms) {
            instance.asked_at_ms = now_ms;
        } else if !instance.may_ask {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        instance.may_ask = false;
        Ok(instance.wanted.clone())
    }

    /// Checks that a client may push at this time, and returns its subscription.
    pub fn accept(
        &self,
        push: Push,
        client: Client,
        subscriptions: &Subscriptions,
        now_ms: i64,
    ) -> Result<Wanted, ErrorCode> {
        let mut state = self.state();
        let instance = state.instance(push.instance_id, client, subscriptions, now_ms);
        let has_ended = std::mem::replace(&mut instance.has_ended, push.is_last);
        if has_ended {
            return Err(ErrorCode::InvalidRequest);
        }
        // Accept the first push before the interval has passed: it is sent early, so that clients
        // which start together do not push together.
        let is_first = instance.asked_at_ms > instance.pushed_at_ms;
        let last_ms = instance.asked_at_ms.max(instance.pushed_at_ms);
        let has_waited = now_ms.saturating_sub(last_ms) >= i64::from(instance.wanted.interval_ms);
        if is_first || has_waited {
            instance.pushed_at_ms = now_ms;
        } else if !push.is_last {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        if push.subscription_id != instance.wanted.subscription_id {
            instance.may_ask = true;
            return Err(ErrorCode::UnknownSubscriptionId);
        }
        if push.is_last {
            // Keep the client long enough for its last values to be scraped.
            instance.expires_at_ms = now_ms.saturating_add(SILENCE_MS_MIN);
        }
        Ok(instance.wanted.clone())
    }

    /// Lets a client request its subscription again at once, after an unsupported compression type.
    pub fn let_ask(&self, instance_id: Uuid) {
        if let Some(instance) = self.state().instances.get_mut(&instance_id) {
            instance.may_ask = true;
        }
    }

    /// Stores the metrics that a client has pushed, replacing its previous ones.
    pub fn keep(&self, instance_id: Uuid, wanted: &Wanted, pushed: Pushed, now_ms: i64) {
        let room = {
            let state = self.state();
            let before = state.instances.get(&instance_id);
            let before = before.and_then(|instance| instance.report.as_ref());
            let others = state.bytes - before.map_or(0, |report| report.bytes);
            REPORT_BYTES_MAX.saturating_sub(others)
        };
        // Build the report without the lock, since this is slow and network threads wait for the
        // lock. Concurrent pushes may claim the same free memory, but each push has its own size
        // limit.
        let report = Report::new(pushed, &wanted.metrics, room);
        let bytes = report.bytes;
        let mut state = self.state();
        state.left_out += report.left_out;
        let Some(instance) = state.instances.get_mut(&instance_id) else {
            return;
        };
        instance.report_until_ms = now_ms.saturating_add(instance.silence_ms());
        let before = instance.report.replace(Arc::new(report));
        state.bytes += bytes;
        state.bytes -= before.as_ref().map_or(0, |report| report.bytes);
        drop(state);
        drop(before);
    }

    /// Returns the clients with current metrics, and the total of values dropped for lack of
    /// memory.
    pub fn reporting(&self, now_ms: i64) -> (Vec<Reporting>, u64) {
        let mut state = self.state();
        state.forget(|instance| instance.expires_at_ms <= now_ms);
        state.forget_old_reports(now_ms);
        let instances = state.instances.iter();
        let reporting = instances.filter_map(|(instance_id, instance)| {
            Some(Reporting {
                instance_id: *instance_id,
                client: instance.client.clone(),
                report: Arc::clone(instance.report.as_ref()?),
            })
        });
        (reporting.collect(), state.left_out)
    }
}

impl State {
    /// Finds or registers a client. Recomputes its subscription if the subscriptions have changed.
    fn instance(
        &mut self,
        instance_id: Uuid,
        client: Client,
        subscriptions: &Subscriptions,
        now_ms: i64,
    ) -> &mut Instance {
        if !Arc::ptr_eq(&self.source, subscriptions) {
            self.source = Arc::clone(subscriptions);
            // Errors can be ignored, since the controller accepts only valid subscriptions.
            let valid = subscriptions
                .values()
                .filter_map(|one| Subscription::read(one).ok());
            self.subscriptions = valid.collect();
            self.version += 1;
        }
        let known = self.instances.get(&instance_id);
        let is_new = known.is_none();
        if known.is_none_or(|known| known.version < self.version) {
            let client = client.bounded();
            let wanted = wanted(&self.subscriptions, instance_id, &client);
            let report = known.and_then(|known| known.report.clone());
            let report_until_ms = known.map_or(0, |known| known.report_until_ms);
            let instance = Instance {
                client,
                version: self.version,
                wanted,
                asked_at_ms: 0,
                pushed_at_ms: 0,
                has_ended: false,
                may_ask: false,
                expires_at_ms: 0,
                report,
                report_until_ms,
            };
            if is_new && self.instances.len() >= self.look_at_length {
                self.make_room(now_ms);
            }
            self.instances.insert(instance_id, instance);
        }
        let Some(instance) = self.instances.get_mut(&instance_id) else {
            unreachable!("the client was just there");
        };
        instance.expires_at_ms = now_ms.saturating_add(instance.silence_ms());
        instance
    }

    fn make_room(&mut self, now_ms: i64) {
        self.forget(|instance| instance.expires_at_ms <= now_ms);
        self.look_at_length = (self.instances.len() * 9 / 8 + 1).min(CLIENTS_MAX);
        if self.instances.len() < CLIENTS_MAX {
            return;
        }
        let heard_at_ms = |instance: &Instance| instance.asked_at_ms.max(instance.pushed_at_ms);
        let instances = self.instances.iter();
        let first = instances.min_by_key(|(_, known)| (known.report.is_some(), heard_at_ms(known)));
        let first = first.map(|(id, _)| *id);
        let gone = first.and_then(|id| self.instances.remove(&id));
        let report = gone.and_then(|gone| gone.report);
        self.bytes -= report.map_or(0, |report| report.bytes);
    }

    /// Drops stale reports, since a client may keep requesting its subscription without pushing.
    fn forget_old_reports(&mut self, now_ms: i64) {
        for instance in self.instances.values_mut() {
            if instance.report_until_ms <= now_ms
                && let Some(old) = instance.report.take()
            {
                self.bytes -= old.bytes;
            }
        }
    }

    fn forget(&mut self, is_gone: impl Fn(&Instance) -> bool) {
        let bytes = &mut self.bytes;
        self.instances.retain(|_, instance| {
            let is_gone = is_gone(instance);
            if is_gone {
                *bytes -= instance.report.as_ref().map_or(0, |report| report.bytes);
            }
            !is_gone
        });
    }
}

/// Merges all subscriptions that match a client into its effective subscription.
fn wanted(subscriptions: &[Subscription], instance_id: Uuid, client: &Client) -> Wanted {
    let mut metrics = BTreeSet::new();
    let mut interval_ms = PUSH_INTERVAL_MS;
    for subscription in subscriptions {
        if subscription.is_about(|name| client.property(instance_id, name)) {
            metrics.extend(subscription.metrics.iter().map(String::as_str));
            interval_ms = interval_ms.min(subscription.interval_ms);
        }
    }
    if metrics.contains(ALL) {
        metrics = BTreeSet::from([ALL]);
    }
    let metrics: Vec<String> = metrics.into_iter().map(str::to_owned).collect();
    let (high, low) = instance_id.as_u64_pair();
    let id = (high ^ low).to_be_bytes();
    let hash = crc32fast::hash(format!("{metrics:?}{interval_ms}").as_bytes());
    let [a, b, c, d, e, f, g, h] = id;
    let of_client = u32::from_be_bytes([a, b, c, d]) ^ u32::from_be_bytes([e, f, g, h]);
    Wanted {
        subscription_id: (hash ^ of_client).cast_signed(),
        metrics,
        interval_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: i64 = 1_000_000_000;
    const ONE: Uuid = Uuid::from_u128(1);

    fn client(client_id: &str) -> Client {
        Client {
            client_id: client_id.to_owned(),
            software_name: "apache-kafka-java".to_owned(),
            software_version: "4.3.1".to_owned(),
            address: ([127, 0, 0, 1], 5000).into(),
        }
    }

    fn subscriptions(all: &[(&str, &str, &str)]) -> Subscriptions {
        let all = all
            .iter()
            .enumerate()
            .map(|(at, (metrics, interval, matching))| {
                let settings = [
                    ("metrics", metrics),
                    ("interval.ms", interval),
                    ("match", matching),
                ];
                let settings = settings.map(|(name, value)| (name.to_owned(), (*value).to_owned()));
                (at.to_string(), settings.into_iter().collect())
            });
        Arc::new(all.collect())
    }

    fn push(subscription_id: i32) -> Push {
        Push {
            instance_id: ONE,
            subscription_id,
            is_last: false,
        }
    }

    #[test]
    fn subscriptions_add_up_and_every_broker_gives_them_the_same_number() {
        let all = subscriptions(&[
            ("b,a", "2000", ""),
            ("a,c", "1000", "client_id=shop-.*"),
            ("*", "100", "client_id=other"),
        ]);
        let ask = |client_id| Telemetry::default().ask(ONE, client(client_id), &all, START_MS);
        let wanted = ask("shop-1").unwrap();
        assert_eq!(wanted.metrics, ["a", "b", "c"]);
        assert_eq!(wanted.interval_ms, 1000);
        assert_eq!(ask("shop-1").unwrap(), wanted);
        assert_eq!(ask("other").unwrap().metrics, ["*"]);
        let nothing = Telemetry::default().ask(ONE, client("a"), &Subscriptions::default(), 0);
        // The clock begins with the interval, as in Kafka.
        assert_eq!(nothing, Err(ErrorCode::ThrottlingQuotaExceeded));
    }

    #[test]
    fn clients_that_have_gone_are_forgotten_although_nobody_reads_metrics() {
        let (telemetry, all) = (Telemetry::default(), Subscriptions::default());
        for hour in 1..=3_u8 {
            let now_ms = START_MS + i64::from(hour) * 3_600_000;
            telemetry
                .ask(Uuid::from_u128(hour.into()), client("c"), &all, now_ms)
                .unwrap();
        }
        assert_eq!(telemetry.state().instances.len(), 1);
    }

    #[test]
    fn clients_that_push_too_early_or_for_an_old_subscription_are_refused() {
        let telemetry = Telemetry::default();
        let (old, new) = (
            subscriptions(&[("a", "1000", "")]),
            subscriptions(&[("b", "1000", "")]),
        );
        let ask = |all, after_ms| telemetry.ask(ONE, client("c"), all, START_MS + after_ms);
        let accept = |push, all, after_ms| {
            telemetry
                .accept(push, client("c"), all, START_MS + after_ms)
                .err()
        };
        let first = ask(&old, 0).unwrap().subscription_id;
        assert_eq!(ask(&old, 10), Err(ErrorCode::ThrottlingQuotaExceeded));
        assert_eq!(
            accept(push(first), &old, 500),
            None,
            "clients begin earlier"
        );
        let early = Some(ErrorCode::ThrottlingQuotaExceeded);
        assert_eq!(accept(push(first), &old, 1_400), early);
        assert_eq!(accept(push(first), &old, 1_500), None);

        let unknown = Some(ErrorCode::UnknownSubscriptionId);
        assert_eq!(accept(push(first), &new, 2_500), unknown);
        let second = ask(&new, 2_501).unwrap().subscription_id;
        assert_ne!(first, second);
        let last = Push {
            is_last: true,
            ..push(second)
        };
        assert_eq!(
            accept(last, &new, 2_600),
            None,
            "the last push may come at any time"
        );
        assert_eq!(
            accept(push(second), &new, 9_000),
            Some(ErrorCode::InvalidRequest)
        );
    }

    #[test]
    fn what_was_pushed_is_there_until_the_client_has_been_silent_for_long() {
        let telemetry = Telemetry::default();
        let all = subscriptions(&[("a", "30000", "")]);
        let wanted = telemetry.ask(ONE, client("c"), &all, START_MS).unwrap();
        let pushed = || otlp::read(&otlp::tests::pushed(&["a.rate", "b.rate"])).unwrap();
        for _ in 0..2 {
            telemetry.keep(ONE, &wanted, pushed(), START_MS);
        }
        let (reporting, left_out) = telemetry.reporting(START_MS + 89_999);
        assert_eq!((reporting.len(), left_out), (1, 0));
        assert_eq!(reporting[0].report.metrics.len(), 1, "only what is wanted");
        assert_eq!(telemetry.state().bytes, reporting[0].report.bytes);
        let (reporting, _) = telemetry.reporting(START_MS + 90_000);
        assert!(reporting.is_empty());
        assert_eq!(telemetry.state().bytes, 0);
        // Too late: the client is not known any more.
        telemetry.keep(ONE, &wanted, pushed(), START_MS + 90_000);
        assert_eq!(telemetry.state().bytes, 0);
    }

    #[test]
    fn a_client_that_has_nothing_to_push_any_more_loses_its_metrics() {
        let telemetry = Telemetry::default();
        let all = subscriptions(&[("a", "30000", "")]);
        let wanted = telemetry.ask(ONE, client("c"), &all, START_MS).unwrap();
        let pushed = otlp::read(&otlp::tests::pushed(&["a.rate"])).unwrap();
        telemetry.keep(ONE, &wanted, pushed, START_MS);
        let none = Subscriptions::default();
        for (after_ms, reporting) in [(60_000, 1), (360_000, 0)] {
            let now_ms = START_MS + after_ms;
            let wanted = telemetry.ask(ONE, client("c"), &none, now_ms).unwrap();
            assert!(wanted.metrics.is_empty());
            assert_eq!(telemetry.reporting(now_ms).0.len(), reporting);
        }
        assert_eq!(telemetry.state().bytes, 0);
        assert_eq!(telemetry.state().instances.len(), 1);
    }

    #[test]
    fn the_number_of_clients_is_bounded() {
        let telemetry = Telemetry::default();
        let all = subscriptions(&[("a", "30000", "")]);
        let id = |number: usize| Uuid::from_u128(number as u128 + 1);
        for number in 0..=CLIENTS_MAX {
            let now_ms = START_MS + number as i64;
            let wanted = telemetry.ask(id(number), client("c"), &all, now_ms);
            if number == 0 {
                let pushed = otlp::read(&otlp::tests::pushed(&["a.rate"])).unwrap();
                telemetry.keep(ONE, &wanted.unwrap(), pushed, now_ms);
            }
        }
        let state = telemetry.state();
        assert_eq!(state.instances.len(), CLIENTS_MAX);
        assert!(state.instances.contains_key(&ONE), "it has metrics");
        assert!(!state.instances.contains_key(&id(1)));
    }
}
