//! Samples of node exporter at chosen times, for remote write and for Prometheus' own storage.

use std::collections::BTreeMap;
use std::ops::Range;

use streamgauge_tests::broker::Broker;
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;

pub const MINUTE_MS: i64 = 60_000;
const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;

/// The minutes of a host's incidents. It reboots between two scrapes.
pub const REBOOT: i64 = 10;
pub const FILLING: Range<i64> = 2..26;
pub const DEAD: Range<i64> = 38..44;

#[derive(Clone)]
pub struct Sample {
    /// With `__name__`.
    pub labels: BTreeMap<String, String>,
    pub time_ms: i64,
    pub value: f64,
}

impl Sample {
    /// `series` is spelled as in the text format, without escapes or commas in its labels.
    pub fn new(series: &str, host: &str, time_ms: i64, value: f64) -> Sample {
        let (name, own) = series.split_once('{').unwrap_or((series, ""));
        let own = own.trim_end_matches('}').split(',');
        let labels = (own.filter_map(|label| label.split_once('=')))
            .chain([("__name__", name), ("instance", host), ("job", "node")])
            .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()));
        Sample {
            labels: labels.collect(),
            time_ms,
            value,
        }
    }
}

pub struct Host {
    pub name: &'static str,
    pub interval_ms: i64,
    /// A host without incidents is scraped so close to the full minute that jitter leaves every
    /// other minute without a scrape.
    pub has_incidents: bool,
}

impl Host {
    /// The scrapes in some minutes after `begin_ms`.
    pub fn samples(&self, begin_ms: i64, minutes: Range<i64>) -> Vec<Sample> {
        let scrapes = |minute: i64| minute * MINUTE_MS / self.interval_ms;
        let mut samples = Vec::new();
        for scrape in scrapes(minutes.start)..scrapes(minutes.end) {
            let shift_ms = match self.has_incidents {
                true => 1_000,
                false => 2 - scrape.rem_euclid(2) * 4,
            };
            let elapsed_ms = scrape * self.interval_ms + shift_ms;
            let is_dead = |ms: i64| self.has_incidents && DEAD.contains(&(ms / MINUTE_MS));
            let mut values = self.values(elapsed_ms);
            if is_dead(elapsed_ms) {
                values.retain(|_| !is_dead(elapsed_ms - self.interval_ms));
                (values.iter_mut()).for_each(|it| it.1 = f64::from_bits(STALE_MARKER));
            }
            values.push(("up".to_owned(), f64::from(!is_dead(elapsed_ms))));
            let time_ms = begin_ms + elapsed_ms;
            let values = values.into_iter();
            samples.extend(values.map(|it| Sample::new(&it.0, self.name, time_ms, it.1)));
        }
        samples
    }

    fn values(&self, elapsed_ms: i64) -> Vec<(String, f64)> {
        let (seconds, minute) = (elapsed_ms as f64 / 1e3, elapsed_ms.div_euclid(MINUTE_MS));
        let mut boots = [DEAD.end, REBOOT].into_iter();
        let boot = boots.find(|boot| self.has_incidents && *boot <= minute);
        let uptime = seconds + 10.0 - boot.map_or(-1e5, |boot| boot as f64 * 60.0);
        // Its rate varies by a third.
        let counter =
            |rate: f64, period: f64| rate * (uptime + period / 3.0 * (uptime / period).sin());
        let wobble = (seconds / 100.0).sin();
        let free = match self.has_incidents {
            true if FILLING.contains(&minute) => 1e10 - 5e6 * (seconds - 120.0),
            true if minute >= FILLING.end => 9e10,
            _ => 1e10,
        };
        let (root, eth0) = ("{mountpoint=/,fstype=ext4}", "{device=eth0}");
        let values = [
            ("exporter_build_info", "", 1.0),
            ("cpu_seconds_total", "{cpu=0,mode=idle}", counter(0.7, 50.0)),
            ("cpu_seconds_total", "{cpu=0,mode=user}", counter(0.3, 70.0)),
            ("cpu_seconds_total", "{cpu=1,mode=idle}", counter(0.4, 90.0)),
            ("cpu_seconds_total", "{cpu=1,mode=user}", counter(0.6, 30.0)),
            ("memory_MemAvailable_bytes", "", 3e9 + 1e9 * wobble),
            ("memory_MemTotal_bytes", "", 8e9),
            (
                "filesystem_avail_bytes",
                root,
                (free + 1e6 * wobble).round(),
            ),
            ("filesystem_size_bytes", root, 1e11),
            ("filesystem_files_free", root, 4e5 + minute as f64),
            ("filesystem_files", root, 1e6),
            ("filesystem_readonly", root, 0.0),
            ("disk_read_bytes_total", "{device=sda}", counter(2e6, 40.0)),
            (
                "disk_written_bytes_total",
                "{device=sda}",
                counter(5e6, 80.0),
            ),
            (
                "disk_io_time_seconds_total",
                "{device=sda}",
                counter(0.2, 60.0),
            ),
            ("network_receive_bytes_total", eth0, counter(3e5, 45.0)),
            ("network_transmit_bytes_total", eth0, counter(7e5, 65.0)),
            ("network_receive_packets_total", eth0, counter(900.0, 45.0)),
            ("network_receive_errs_total", eth0, counter(1.0, 25.0)),
        ];
        Vec::from(values.map(|(name, labels, value)| (format!("node_{name}{labels}"), value)))
    }
}

/// The OpenMetrics format has no stale markers.
pub fn open_metrics(samples: &[Sample]) -> String {
    let mut samples = Vec::from_iter(samples.iter().filter(|it| !it.value.is_nan()));
    samples.sort_by_key(|it| (&it.labels, it.time_ms));
    let lines = samples.into_iter().map(|sample| {
        let labels = sample.labels.iter().filter(|it| it.0 != "__name__");
        let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}=\"{value}\"")));
        let (name, labels) = (&sample.labels["__name__"], labels.join(","));
        let seconds = sample.time_ms as f64 / 1e3;
        format!("{name}{{{labels}}} {} {seconds:.3}\n", sample.value)
    });
    lines.collect::<String>() + "# EOF\n"
}

/// Sends one request of remote write 1.0, in the order of time.
pub fn write(broker: &Broker, samples: &[Sample]) {
    let mut samples = samples.to_vec();
    samples.sort_by_key(|sample| sample.time_ms);
    let mut request = Vec::new();
    for sample in samples {
        let mut series = Vec::new();
        for (name, value) in &sample.labels {
            series.extend(field(
                1,
                &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat(),
            ));
        }
        let time = varint(sample.time_ms as usize);
        series.extend(field(
            2,
            &[&[0x09][..], &sample.value.to_le_bytes(), &[0x10], &time].concat(),
        ));
        request.extend(field(1, &series));
    }
    // A Snappy block with one literal.
    let length = (request.len() as u32 - 1).to_le_bytes();
    let body = [&varint(request.len())[..], &[63 << 2], &length, &request].concat();
    let headers = ["Content-Type: application/x-protobuf"];
    let post = || {
        send(
            broker.http_address(),
            "POST",
            "/api/v1/write",
            &headers,
            &body,
        )
    };
    // Prometheus retries a 503 too.
    let answered = poll(super::TIME_MAX, || Some(post()).filter(|it| it.0 != 503));
    let (status, answer) = answered.expect("the topic has a leader");
    assert_eq!(status, 204, "{}", answer.body);
}

fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(bytes.len()), bytes].concat()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
