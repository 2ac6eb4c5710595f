//! Random routes, inhibit rules and time intervals notify the same receivers as in a real
//! Alertmanager. Both get the same text, in which each seed has a subtree of its own.
//!
//! `ROUTING_FIRST=100` chooses other seeds. The intervals lie around the present, but none has
//! an edge within [`STEADY_MINUTES`].

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;

use super::alertmanager::Alertmanager;
use super::hook::Hook;
use super::shop::{Shop, TOPIC};

const TIME_MAX: Duration = Duration::from_secs(120);
const STEADY_MINUTES: i64 = 30;
const RECEIVERS: [&str; 5] = ["r0", "r1", "r2", "r3", "r4"];
const LABELS: [&str; 3] = ["team", "severity", "site"];
const VALUES: [&str; 3] = ["a", "b", "ab"];
const PATTERNS: [&str; 5] = ["a|b", "a.*", ".+", "b?", "[^a]"];
const ZONES: [&str; 5] = [
    "UTC",
    "Europe/Berlin",
    "America/New_York",
    "Asia/Kolkata",
    "Asia/Tokyo",
];
const ALERTS_PER_SEED: usize = 10;
const INTERVALS_PER_SEED: u64 = 4;

/// Pairs of a receiver and an alert's name.
type Notified = BTreeSet<(String, String)>;

/// One seed's part of the configuration, and its alerts.
struct Case {
    seed: u64,
    random: Random,
}

impl Case {
    fn number(&mut self, range: std::ops::RangeInclusive<i64>) -> i64 {
        range.start() + self.random.below((range.end() - range.start() + 1) as u64) as i64
    }

    fn several<T>(&mut self, most: i64, mut one: impl FnMut(&mut Case) -> T) -> Vec<T> {
        (0..self.number(1..=most)).map(|_| one(self)).collect()
    }

    /// Sets `matchers`, `match` or `match_re`, after a prefix.
    fn add_matchers(&mut self, to: &mut Value, prefix: &str) {
        let mut texts = self.several(2, |case| {
            let (label, sign) = (
                case.random.one_of(&LABELS),
                case.random.one_of(&["=", "!="]),
            );
            match case.random.below(5) {
                0 => format!("{label}{sign}\"\""),
                1 => format!("{label} =~ \"{}\"", case.random.one_of(&PATTERNS)),
                2 => format!("{label}!~\"{}\"", case.random.one_of(&PATTERNS)),
                _ => format!("{label}{sign}{}", case.random.one_of(&VALUES)),
            }
        });
        let label = *self.random.one_of(&LABELS);
        match self.random.below(8) {
            0 => to[format!("{prefix}match")] = json!({ label: self.random.one_of(&VALUES) }),
            1 => to[format!("{prefix}match_re")] = json!({ label: self.random.one_of(&PATTERNS) }),
            2 => texts = vec![format!("{{{}}}", texts.join(", "))],
            _ => {}
        }
        if to.get(format!("{prefix}match")).is_some() {
            texts.clear();
        }
        texts.insert(0, format!("seed={}", self.seed));
        to[format!("{prefix}matchers")] = json!(texts);
    }

    fn route(&mut self, depth: u32) -> Value {
        let mut route = json!({ "continue": self.random.one_in(2) });
        self.add_matchers(&mut route, "");
        if !self.random.one_in(4) {
            route["receiver"] = json!(self.random.one_of(&RECEIVERS));
        }
        if self.random.one_in(4) {
            route["group_by"] = json!([self.random.one_of(&["...", "team", "alertname"])]);
        }
        for setting in ["mute_time_intervals", "active_time_intervals"] {
            if self.random.one_in(3) {
                route[setting] = json!(self.several(2, |case| {
                    format!("i{}-{}", case.seed, case.random.below(INTERVALS_PER_SEED))
                }));
            }
        }
        if depth < 3 && self.random.one_in(2) {
            route["routes"] = json!(self.several(3, |case| case.route(depth + 1)));
        }
        route
    }

    fn inhibit_rule(&mut self) -> Value {
        let equal = LABELS.into_iter().filter(|_| self.random.one_in(2));
        let mut rule = json!({ "equal": Vec::from_iter(equal) });
        self.add_matchers(&mut rule, "source_");
        self.add_matchers(&mut rule, "target_");
        rule
    }

    /// An ascending range near a value, within bounds.
    fn around(&mut self, value: i64, least: i64, most: i64) -> (i64, i64) {
        let first = (value + self.number(-2..=1)).clamp(least, most);
        (first, (first + self.number(0..=3)).min(most))
    }

    fn interval(&mut self, now: Timestamp) -> Value {
        let later = now + SignedDuration::from_mins(STEADY_MINUTES);
        let zones = ZONES.map(|zone| [now, later].map(|at| at.in_tz(zone).expect("a zone")));
        let is_steady =
            |[a, b]: &&[ZonedDateTime; 2]| a.date() == b.date() && a.offset() == b.offset();
        let steady = Vec::from_iter(zones.iter().filter(is_steady));
        let [local, _] = *self.random.one_of(&steady);
        let mut interval = json!({});
        if let Some(zone) = local.time_zone().iana_name().filter(|zone| *zone != "UTC") {
            interval["location"] = json!(zone);
        }
        let minute = i64::from(local.hour()) * 60 + i64::from(local.minute());
        if self.random.one_in(2) {
            interval["times"] = json!(self.several(2, |case| {
                let edges = [
                    0,
                    minute - 45,
                    minute,
                    minute + STEADY_MINUTES + 1,
                    minute + 90,
                    1_440,
                ];
                let edges = BTreeSet::from(edges.map(|edge| edge.clamp(0, 1_440)));
                let edges = Vec::from_iter(
                    edges
                        .iter()
                        .map(|it| format!("{:02}:{:02}", it / 60, it % 60)),
                );
                let start = case.number(0..=edges.len() as i64 - 2);
                let end = case.number(start + 1..=edges.len() as i64 - 1);
                json!({ "start_time": edges[start as usize], "end_time": edges[end as usize] })
            }));
        }
        let day = i64::from(local.day());
        let (field, (first, last)) = match self.random.below(6) {
            0 => (
                "weekdays",
                self.around(local.weekday().to_sunday_zero_offset().into(), 0, 6),
            ),
            1 => ("days_of_month", self.around(day, 1, 31)),
            2 => (
                "days_of_month",
                self.around(day - i64::from(local.days_in_month()) - 1, -31, -1),
            ),
            3 => ("months", self.around(local.month().into(), 1, 12)),
            4 => ("years", self.around(local.year().into(), 1, 9_999)),
            _ => return interval,
        };
        let days = [
            "sunday",
            "monday",
            "tuesday",
            "wednesday",
            "thursday",
            "friday",
            "saturday",
        ];
        let [first, last] = [first, last].map(|value| match field {
            "weekdays" => days[value as usize].to_owned(),
            _ => value.to_string(),
        });
        interval[field] = json!([format!("{first}:{last}")]);
        interval
    }

    fn labels(&mut self, number: usize) -> Value {
        let name = format!("A{}_{number}", self.seed);
        let mut labels = json!({ "alertname": name, "seed": self.seed.to_string() });
        for label in LABELS {
            if !self.random.one_in(4) {
                labels[label] = json!(self.random.one_of(&VALUES));
            }
        }
        labels
    }
}

/// The blocks that both programs read, and the labels of the alerts. `Last` is inhibited by
/// `First`, which is the last but one alert.
fn generate(seeds: std::ops::Range<u64>, now: Timestamp) -> (String, Vec<Value>) {
    let (mut routes, mut intervals, mut alerts) = (Vec::new(), Vec::new(), Vec::new());
    let mut rules = vec![
        json!({ "source_matchers": ["alertname=First"], "target_matchers": ["alertname=Last"] }),
    ];
    for seed in seeds {
        let random = Random::new(seed);
        let mut case = Case { seed, random };
        routes.extend(case.several(5, |case| case.route(1)));
        rules.extend(case.several(2, Case::inhibit_rule));
        alerts.extend((0..ALERTS_PER_SEED).map(|number| case.labels(number)));
        for number in 0..INTERVALS_PER_SEED {
            let parts = case.several(2, |case| case.interval(now));
            intervals.push(json!({ "name": format!("i{seed}-{number}"), "time_intervals": parts }));
        }
    }
    alerts.extend(["First", "Last"].map(|name| json!({ "alertname": name })));
    let route = json!({
        "receiver": "r0", "group_by": ["seed"], "group_wait": "10ms", "group_interval": "1s",
        "routes": routes,
    });
    let (rules, intervals) = (json!(rules), json!(intervals));
    let text = format!("route: {route}\ninhibit_rules: {rules}\ntime_intervals: {intervals}\n");
    (text, alerts)
}

fn collect(hook: &Hook, notified: &mut Notified) {
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    for message in hook.taken() {
        for alert in message["alerts"].as_array().expect("alerts") {
            notified.insert((
                text(&message["receiver"]),
                text(&alert["labels"]["alertname"]),
            ));
        }
    }
}

/// Whom the broker notifies, and the statuses in its list. A silence holds all alerts back until
/// the last has arrived, since a target could otherwise leave before its source is known.
fn of_streamgauge(blocks: &str, alerts: &[Value]) -> (Notified, BTreeSet<String>) {
    let hook = Hook::start();
    let receivers =
        RECEIVERS.map(|it| format!("  {it}: {{ webhook: 'http://{}' }}\n", hook.address));
    let shop = Shop::open("alerts-same-routing", &(receivers.concat() + blocks));
    let silence = ["alert", "silence", "add", "alertname=~.+"];
    shop.until(&silence, &["lasts until"]);
    let records = alerts.iter().map(|labels| {
        let mut labels = labels.as_object().expect("labels").clone();
        let name = labels.remove("alertname");
        format!(
            "{}\n",
            json!({ "alert": name, "state": "firing", "labels": labels })
        )
    });
    (shop.run(&["produce", TOPIC], &String::from_iter(records))).expect_success("produce");
    // A loaded broker may ask for the question to be repeated.
    let list = || {
        let list = shop.run(&["alert", "list", "--format", "json"], "");
        serde_json::from_str::<Value>(&list.stdout).ok()
    };
    let listed = poll(TIME_MAX, || {
        list().filter(|it| it["firing"] == alerts.len())
    });
    let listed = listed.expect("the broker has all alerts");
    for silence in listed["silences"].as_array().expect("silences") {
        let remove = ["alert", "silence", "remove", &silence["id"].to_string()];
        let has_ended = poll(TIME_MAX, || {
            let said = shop.run(&remove, "");
            (said.status.success() || said.stderr.contains("there is no silence")).then_some(())
        });
        has_ended.expect("the silence ends");
    }
    let statuses = poll(TIME_MAX, || {
        let listed = list()?;
        let listed = listed["now"].as_array()?.iter();
        let receivers = listed.filter_map(|it| it["receivers"].as_array()).flatten();
        let statuses = receivers.filter_map(|it| Some(it["status"].as_str()?.to_owned()));
        let statuses = BTreeSet::from_iter(statuses);
        let is_final = |status: &String| ["sent", "muted", "inhibited"].contains(&status.as_str());
        statuses.iter().all(is_final).then_some(statuses)
    });
    let statuses = statuses.expect("the broker has sent all that it will");
    let mut notified = Notified::new();
    collect(&hook, &mut notified);
    (notified, statuses)
}

#[test]
fn random_routing_notifies_the_same_receivers_as_alertmanager() {
    if only_streamgauge("alerts") {
        return;
    }
    // This comes first, because a download could outlast the steady time.
    let Some(package) = Alertmanager::fetch() else {
        return;
    };
    let seeds = test_scale::seeds("ROUTING", 20, 20);
    let now = Timestamp::now();
    let (blocks, alerts) = generate(seeds, now);

    let hook = Hook::start();
    let url = format!("http://{}", hook.address);
    let receivers = RECEIVERS.map(|it| json!({ "name": it, "webhook_configs": [{ "url": url }] }));
    let config = format!("{blocks}receivers: {}\n", json!(receivers));
    let Some(real) = package.start(&config) else {
        return;
    };
    let (ours, statuses) = of_streamgauge(&blocks, &alerts);
    assert_eq!(Vec::from_iter(&statuses), ["inhibited", "muted", "sent"]);

    let ends_at = now + SignedDuration::from_hours(1);
    let silence = json!({
        "matchers": [{ "name": "alertname", "value": ".+", "isRegex": true }],
        "startsAt": now.to_string(), "endsAt": ends_at.to_string(),
        "createdBy": "a", "comment": "b",
    });
    let silence = poll(TIME_MAX, || real.call("POST", "/api/v2/silences", &silence));
    let silence = silence.expect("Alertmanager takes the configuration and a silence");
    let post = |alerts: &[Value]| {
        let alerts = alerts
            .iter()
            .map(|it| json!({ "labels": it, "endsAt": ends_at.to_string() }));
        let posted = real.call("POST", "/api/v2/alerts", &alerts.collect());
        posted.expect("Alertmanager takes alerts");
    };
    post(&alerts);
    // Its inhibitor takes the alerts in order.
    let has_all = poll(TIME_MAX, || {
        let last = real.call(
            "GET",
            "/api/v2/alerts?filter=alertname%3DLast",
            &Value::Null,
        )?;
        last[0]["status"]["inhibitedBy"].get(0).cloned()
    });
    has_all.expect("Alertmanager inhibits the last alert");
    let silence = format!(
        "/api/v2/silence/{}",
        silence["silenceID"].as_str().expect("an id")
    );
    real.call("DELETE", &silence, &Value::Null)
        .expect("the silence ends");

    // Alertmanager does not tell when it is done. Two more notifications of one group show that a
    // whole group_interval has passed, in which each group is flushed.
    let mut theirs = Notified::new();
    for marker in ["Marker1", "Marker2"] {
        post(&[json!({ "alertname": marker })]);
        poll(TIME_MAX, || {
            collect(&hook, &mut theirs);
            let has_marker = theirs.iter().any(|(_, name)| name == marker);
            (has_marker && theirs.is_superset(&ours)).then_some(())
        });
    }
    theirs.retain(|(_, name)| !name.starts_with("Marker"));
    let only_ours = Vec::from_iter(ours.difference(&theirs));
    let only_theirs = Vec::from_iter(theirs.difference(&ours));
    assert!(
        ours == theirs,
        "only the broker: {only_ours:?}\nonly Alertmanager: {only_theirs:?}\nat {now}\n{blocks}{}",
        json!(alerts)
    );
    println!("{} alerts, {} notifications", alerts.len(), ours.len());
}
