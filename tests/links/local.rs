//! A Streamgauge broker as its operator sees it: files, commands, the HTTP API and metrics.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_client::{Client, ClientError, ClientOptions, TopicPartition};
use streamgauge_client::{Consumer, ConsumerOptions, StartOffset};
use streamgauge_tests::broker::{Broker, Peer, empty_directory, streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::{Finished, run_with_input};

use crate::wait::{TIME_MAX, retry, until, until_equal};

pub const ANY_HTTP_PORT: &str = "http.listeners=127.0.0.1:0";

pub struct Local {
    pub broker: Broker,
}

impl Local {
    /// Writes `files`, as names and contents, and starts a broker. `{dir}` in a setting stands for
    /// their directory. `links.yaml` needs no setting.
    pub fn start(name: &str, files: &[(&str, &str)], settings: &[&str]) -> Local {
        let directory = empty_directory("e2e", &format!("links-{name}"));
        let mut all = vec![ANY_HTTP_PORT, "group.initial.rebalance.delay.ms=0"];
        all.extend(settings);
        for (file, text) in files {
            replace_file(&directory.join(file), text);
            if *file == "links.yaml" {
                all.push("streamgauge.links.file={dir}/links.yaml");
            }
        }
        let path = directory.display().to_string();
        let all = all
            .iter()
            .map(|text| text.replace("{dir}", &path))
            .collect();
        let broker = Broker::start_in(directory, Peer::Streamgauge, Box::new(streamgauge), all);
        let local = Local { broker };
        local.api("/api/links");
        local
    }

    /// Starts a broker with the link of [`links_file`].
    pub fn linked(name: &str, source: &str, fields: &str, settings: &[&str]) -> Local {
        let links = links_file(source, fields);
        Local::start(name, &[("links.yaml", &links)], settings)
    }

    pub fn try_run(&self, arguments: &str, input: &str) -> Finished {
        command(&self.broker.bootstrap(), arguments, input)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, arguments: &str, input: &str) -> String {
        self.try_run(arguments, input).expect_success(arguments)
    }

    /// The first `count` records of a topic with one partition, with their offsets and timestamps.
    pub fn consume(&self, topic: &str, count: usize) -> String {
        let options = "--from-beginning --format json";
        self.run(&format!("consume {topic} {options} -n {count}"), "")
    }

    /// The keys and values of a partition's committed records. A missing topic has none.
    pub fn records(&self, topic: &str, partition: i32) -> Vec<Value> {
        let (bootstrap, partition) = (
            self.broker.bootstrap(),
            TopicPartition::new(topic, partition),
        );
        // The caller may be in a runtime already.
        let reading = thread::spawn(move || read_committed(&bootstrap, partition));
        reading.join().expect("no panic").unwrap_or_default()
    }

    #[track_caller]
    pub fn await_values(&self, topic: &str, partition: i32, expected: &[&str]) {
        until_equal(|| {
            let records = self.records(topic, partition).into_iter();
            let values = records.map(|mut record| record["value"].take());
            (
                values.collect(),
                expected.iter().map(|it| json!(it)).collect(),
            )
        });
    }

    /// Waits until the route responds with 200.
    #[track_caller]
    pub fn api(&self, path: &str) -> Value {
        let address = self.broker.http_address();
        retry(|| match http::send(address, "GET", path, &[], b"") {
            (200, answer) => Ok(serde_json::from_str(&answer.body).expect("JSON")),
            (status, answer) => Err(format!("{path}: {status} {}", answer.body)),
        })
    }

    /// Waits until the status of the link `main` meets a condition, and returns it.
    #[track_caller]
    pub fn await_link(&self, condition: impl Fn(&Value) -> bool) -> Value {
        until(|| self.api("/api/links/main"), condition)
    }

    /// Waits until a mirror has this state, and its first partition this end offset.
    #[track_caller]
    pub fn await_mirror(&self, topic: &str, state: &str, end_offset: i64) -> Value {
        self.await_link(|link| {
            let mirror = by_topic(&link["mirrors"], topic);
            mirror["state"] == state && mirror["partitions"][0]["end_offset"] == end_offset
        })
    }

    pub fn metrics(&self) -> String {
        http::get(self.broker.http_address(), "/metrics", &[]).body
    }

    /// Waits until a series, given with its labels, meets a condition.
    #[track_caller]
    pub fn await_metric(&self, series: &str, condition: impl Fn(f64) -> bool) {
        retry(|| {
            let parse = |line: &str| line.strip_prefix(series)?.trim().parse().ok();
            match self.metrics().lines().find_map(parse) {
                Some(value) if condition(value) => Ok(()),
                value => Err(format!("{series} is {value:?}")),
            }
        });
    }
}

#[tokio::main(flavor = "current_thread")]
async fn read_committed(
    bootstrap: &str,
    partition: TopicPartition,
) -> Result<Vec<Value>, ClientError> {
    let mut client = Client::connect(ClientOptions::new(bootstrap)).await?;
    client.describe_topic(&partition.topic).await?;
    let options = ConsumerOptions {
        reads_committed: true,
        ..ConsumerOptions::default()
    };
    let (mut consumer, mut records) = (Consumer::new(client, options), Vec::new());
    let end = consumer.end_offset(&partition).await?;
    consumer
        .assign(partition.clone(), StartOffset::Earliest)
        .await?;
    while consumer.position(&partition) < Some(end) {
        for record in consumer.poll(Duration::from_millis(100)).await? {
            let [key, value] = [record.key, record.value]
                .map(|bytes| bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()));
            records.push(json!({ "key": key, "value": value }));
        }
    }
    Ok(records)
}

/// A file with the link `main`. `fields` are in YAML's flow style.
pub fn links_file(source: &str, fields: &str) -> String {
    format!("links:\n  main: {{ bootstrap.servers: '{source}', {fields} }}\n")
}

/// Writes a file atomically, so that a reload never sees a part of it.
pub fn replace_file(path: &Path, text: &str) {
    let draft = path.with_extension("draft");
    fs::write(&draft, text).unwrap();
    fs::rename(draft, path).unwrap();
}

/// Runs `streamgauge` with arguments that are separated by spaces.
pub fn command(bootstrap: &str, arguments: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments.split(' ')).args(["-b", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// The item of a list that has this `topic`, or null.
pub fn by_topic<'a>(list: &'a Value, topic: &str) -> &'a Value {
    let mut items = list.as_array().into_iter().flatten();
    let found = items.find(|item| item["topic"] == topic);
    found.unwrap_or(&Value::Null)
}
