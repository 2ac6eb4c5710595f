//! Hosts that are scraped in turn, and the requests of remote write 1.0 with their samples.

use streamgauge_protocol::varint;
use streamgauge_tests::random::Random;

use crate::families::{Course, FAMILIES};

pub const SCRAPE_INTERVAL_MS: i64 = 15_000;

pub struct Request {
    pub body: Vec<u8>,
    pub samples: usize,
    /// The time of its last sample.
    pub time_ms: i64,
}

/// Gives its samples in the order of their scrapes, as a Prometheus with one shard does.
pub struct Fleet {
    hosts: Vec<Vec<Series>>,
    start_ms: i64,
    /// The number of samples so far.
    position: usize,
    random: Random,
}

struct Series {
    /// The fields of a `TimeSeries` before its sample.
    labels: Vec<u8>,
    course: Course,
    steps: u64,
}

impl Fleet {
    /// Has as many hosts as come closest to so many series.
    pub fn new(series: usize, start_ms: i64) -> Fleet {
        let (all, mut random) = (series_of_a_host(), Random::new(1));
        let hosts = (0..((series + all.len() / 2) / all.len()).max(1)).map(|host| {
            let instance = format!("web-{host}.example.com:9100");
            let series = all.iter().map(|(labels, course)| Series {
                labels: encode_labels(labels, &instance),
                course: *course,
                steps: match *course {
                    Course::Zero | Course::Duration => 0,
                    Course::Constant(end) => random.below(end),
                    // The host has been up for a day to a week.
                    Course::Counter(step, _) => step * (3_000 + random.below(17_000)),
                    Course::Gauge(steps, _) => steps / 2 + random.below(steps),
                },
            });
            Vec::from_iter(series)
        });
        Fleet {
            hosts: hosts.collect(),
            start_ms,
            position: 0,
            random,
        }
    }

    pub fn hosts(&self) -> usize {
        self.hosts.len()
    }

    pub fn series(&self) -> usize {
        self.hosts.len() * self.hosts[0].len()
    }

    /// The next request; `None` once each host has been scraped so many times.
    pub fn request(&mut self, samples_max: usize, scrapes: usize) -> Option<Request> {
        let samples = samples_max.min(scrapes * self.series() - self.position);
        let (mut message, mut sample, mut time_ms) = (Vec::new(), Vec::new(), 0);
        let (hosts, per_host) = (self.hosts.len(), self.hosts[0].len());
        for position in self.position..self.position + samples {
            let (scrape, host) = (position / per_host / hosts, position / per_host % hosts);
            // No scrape falls on a full minute, which Prometheus and a window assign differently.
            let offset_ms = (host as i64 + 1) * SCRAPE_INTERVAL_MS / (hosts as i64 + 1);
            time_ms = self.start_ms + scrape as i64 * SCRAPE_INTERVAL_MS + offset_ms;
            let series = &mut self.hosts[host][position % per_host];
            let value = series.advance(&mut self.random);
            sample.clear();
            // Protobuf omits a zero.
            if value != 0.0 {
                sample.push(1 << 3 | 1);
                sample.extend_from_slice(&value.to_le_bytes());
            }
            sample.push(2 << 3);
            varint::push(&mut sample, time_ms as u64);
            message.push(1 << 3 | 2);
            let length = series.labels.len() + 2 + sample.len();
            varint::push(&mut message, length as u64);
            message.extend_from_slice(&series.labels);
            put_bytes(&mut message, 2, &sample);
        }
        self.position += samples;
        (samples > 0).then(|| Request {
            body: snappy(&message),
            samples,
            time_ms,
        })
    }
}

impl Series {
    fn advance(&mut self, random: &mut Random) -> f64 {
        match self.course {
            Course::Zero | Course::Constant(_) => self.steps as f64,
            Course::Counter(step, per_unit) => {
                self.steps += random.below(step);
                self.steps as f64 / per_unit
            }
            Course::Gauge(steps, size) => {
                let reach = steps.isqrt();
                self.steps = (self.steps + random.below(2 * reach + 1)).saturating_sub(reach);
                (self.steps as f64 * size * 100.0).round() / 100.0
            }
            Course::Duration => {
                let nanoseconds = 5_000 << random.below(10);
                (nanoseconds + random.below(nanoseconds)) as f64 / 1e9
            }
        }
    }
}

pub fn snappy(message: &[u8]) -> Vec<u8> {
    let body = snap::raw::Encoder::new().compress_vec(message);
    body.expect("a message below 4 GiB")
}

type Labels = Vec<(&'static str, String)>;

fn series_of_a_host() -> Vec<(Labels, Course)> {
    let mut all = Vec::new();
    for family in FAMILIES {
        let names = family.words.split(' ');
        let names = names.map(|word| vec![("__name__", family.name.replace("{}", word))]);
        let mut sets = Vec::from_iter(names);
        for (label, values) in family.labels {
            let extended = sets.iter().flat_map(|set| {
                let with = move |value: &str| [&set[..], &[(*label, value.to_owned())]].concat();
                values.split(' ').map(with)
            });
            sets = extended.collect();
        }
        all.extend(sets.into_iter().map(|labels| (labels, family.course)));
    }
    all
}

fn encode_labels(own: &Labels, instance: &str) -> Vec<u8> {
    let mut labels = Vec::from_iter(own.iter().map(|(name, value)| (*name, value.as_str())));
    labels.extend([("instance", instance), ("job", "node")]);
    labels.sort_unstable();
    let (mut out, mut label) = (Vec::new(), Vec::new());
    for (name, value) in labels {
        label.clear();
        put_bytes(&mut label, 1, name.as_bytes());
        put_bytes(&mut label, 2, value.as_bytes());
        put_bytes(&mut out, 1, &label);
    }
    out
}

fn put_bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    out.push(field << 3 | 2);
    varint::push(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}
