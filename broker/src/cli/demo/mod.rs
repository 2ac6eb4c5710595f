//! `demo`: runs a broker, the example jobs, a shop's generated traffic and a display of the results
//! in one process. It can also run several brokers, each in its own process.
//!
//! All parts use the broker's socket like any client: they create topics, apply the declarations,
//! produce records and consume results. The data directory is kept, so a second start resumes from
//! it. The first start also generates historical events, so that the web UI has data to show at
//! once.

mod brokers;
mod events;
mod log_file;
mod show;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use streamgauge_catalog::documents::{Documents, parse_declarations};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{
    Client, ClientError, ClientOptions, Consumer, ConsumerOptions, GroupConsumer, GroupOptions,
    Producer, ProducerOptions, ProducerRecord, StartOffset,
};
use streamgauge_config::{BrokerConfig, ConfigLoader};
use streamgauge_logical_plan::declaration::{Dashboard, Declaration};
use streamgauge_operations::jobs::{Applied, Change};
use streamgauge_process::clock::system_ms;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_server::server;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::apply::post_dashboard;
use super::error::CommandError;
use super::serve::{environment, finish, listener};
use super::terminal::{print, stop_signal};
use brokers::Brokers;
use events::{EventGenerator, Stream};
use show::Screen;

/// The example declarations, with their file names: jobs and alerts for the shop's orders, visitors
/// and systems.
const EXAMPLES: [(&str, &str); 8] = [
    (
        "orders-per-minute.yaml",
        include_str!("../../../../examples/orders-per-minute.yaml"),
    ),
    (
        "revenue-live.yaml",
        include_str!("../../../../examples/revenue-live.yaml"),
    ),
    (
        "page-views.yaml",
        include_str!("../../../../examples/page-views.yaml"),
    ),
    (
        "visitor-sessions.yaml",
        include_str!("../../../../examples/visitor-sessions.yaml"),
    ),
    (
        "request-health.yaml",
        include_str!("../../../../examples/request-health.yaml"),
    ),
    (
        "shop-alerts.yaml",
        include_str!("../../../../examples/shop-alerts.yaml"),
    ),
    (
        "visitor-alerts.yaml",
        include_str!("../../../../examples/visitor-alerts.yaml"),
    ),
    (
        "system-alerts.yaml",
        include_str!("../../../../examples/system-alerts.yaml"),
    ),
];
/// The example dashboard.
const DASHBOARD: &str = include_str!("../../../../examples/dashboards/shop.yaml");
const DEFAULT_PORT: u16 = 9092;
/// The name of the log file in the data directory.
const LOG_FILE: &str = "demo.log";
/// The time between two batches of events.
const TICK: Duration = Duration::from_millis(50);
const POLL_WAIT_MAX: Duration = Duration::from_millis(200);
const SOURCE_PARTITIONS: i32 = 4;
/// The consumer group that reads the orders.
const GROUP: &str = "warehouse";
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// No events are delayed for this long at first: the first windows have few events, so one late
/// event would be a large share.
const ON_TIME_MS: i64 = 60_000;
/// The maximum number of historical events to generate.
const PAST_EVENTS_MAX: i64 = 200_000;

#[derive(Debug, Args)]
pub(super) struct DemoArgs {
    /// The data directory.
    #[arg(long, default_value = "./streamgauge-demo", value_name = "DIR")]
    data_dir: String,
    /// The address to listen on. Default: 127.0.0.1:9092, or the next free port.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The address of the web UI. Default: 127.0.0.1:9644, or a free port. With --brokers, only its
    /// port counts.
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// The number of brokers in the cluster, each in its own process. They listen on consecutive
    /// ports starting at that of --listen; their inter-broker ports are 100 higher.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    brokers: u16,
    /// The number of events to generate per second.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    rate: u32,
    /// The amount of historical data to generate on the first start, up to 200,000 events.
    #[arg(long, default_value = "10m", value_parser = humantime::parse_duration)]
    past: Duration,
    /// Exit after this long, such as 30s. Default: run until Ctrl-C.
    #[arg(long, value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
}

pub(super) async fn run(args: &DemoArgs) -> Result<(), CommandError> {
    let log = Path::new(&args.data_dir).join(LOG_FILE);
    log_file::log_to(&log).map_err(CommandError::io(log.display().to_string()))?;
    let free = || {
        format!(
            "127.0.0.1:{}",
            brokers::first_free_port(DEFAULT_PORT, args.brokers)
        )
    };
    let listen = &args.listen.clone().unwrap_or_else(free);
    let mut stopped = std::pin::pin!(stop_signal());
    if args.brokers > 1 {
        let mut stopped = std::pin::pin!(async { drop(stopped.await) });
        return run_several(args, listen, stopped.as_mut()).await;
    }
    let config = config(args, listen)?;
    let page_port = page_port(&config);
    let running = server::start(config)
        .await
        .map_err(|error| CommandError::Refused(error.to_string()))?;
    let address = running.address.to_string();
    let page = running.http_addresses.first();
    let place = format!(
        "{}a broker listens on {address}, its data is in {}, its log in {}\n",
        page.map_or_else(String::new, |page| page_lines(*page, page_port)),
        args.data_dir,
        log.display()
    );
    let result = tokio::select! {
        result = show_all(args, &address, &place) => result,
        _ = &mut stopped => Ok(()),
        failure = running.failures.first() => return Err(CommandError::Refused(failure.to_string())),
    };
    eprintln!("stopping");
    running.stop().await;
    result
}

async fn run_several(
    args: &DemoArgs,
    listen: &str,
    stopped: impl Future<Output = ()>,
) -> Result<(), CommandError> {
    let directory = Path::new(&args.data_dir);
    let page_port = page_port(&config(args, listen)?);
    let mut stopped = std::pin::pin!(stopped);
    let mut brokers = tokio::select! {
        brokers = Brokers::start(args.brokers, listen, page_port, directory) => brokers?,
        () = &mut stopped => return Ok(()),
    };
    let address = brokers.bootstrap();
    let place = format!(
        "{}{} brokers form a cluster, every topic is on all of them; kill one and watch:\n{}",
        page_lines(brokers.page(), page_port),
        args.brokers,
        brokers.describe()
    );
    let result = tokio::select! {
        result = show_all(args, &address, &place) => result,
        result = brokers.watch() => result,
        () = &mut stopped => Ok(()),
    };
    eprintln!("stopping");
    brokers.stop().await;
    result
}

/// The port that the web UI should have; 0 for any.
fn page_port(config: &BrokerConfig) -> u16 {
    config.http_listeners.first().map_or(0, |first| first.port)
}

/// The demo's first lines: the address of the web UI, and a note if the `wanted` port was in use.
fn page_lines(address: SocketAddr, wanted: u16) -> String {
    let taken = address.port();
    let reason = match wanted == 0 || wanted == taken {
        true => String::new(),
        false => format!("port {wanted} is in use, so the web UI is on port {taken}\n"),
    };
    format!("watch the shop at http://{address}\n{reason}\n")
}

fn config(args: &DemoArgs, listen: &str) -> Result<BrokerConfig, CommandError> {
    let mut loader = ConfigLoader::new();
    loader.program("group.initial.rebalance.delay.ms", "0");
    loader.program("offsets.topic.num.partitions", "4");
    loader.program("offsets.topic.replication.factor", "1");
    loader.environment(environment());
    loader.flag("--data-dir", "log.dirs", &args.data_dir);
    loader.flag("--listen", "listeners", &listener(listen));
    if let Some(http) = &args.http {
        loader.flag("--http", "http.listeners", http);
    }
    finish(loader)
}

async fn show_all(args: &DemoArgs, address: &str, place: &str) -> Result<(), CommandError> {
    let mut client = connect(address).await?;
    let declarations = declarations();
    for stream in Stream::ALL {
        create_if_missing(&mut client, stream.topic(), SOURCE_PARTITIONS).await?;
    }
    let mut new = 0;
    for declaration in &declarations {
        for side in [&declaration.late, &declaration.dead_letter]
            .into_iter()
            .flatten()
        {
            create_if_missing(&mut client, &side.topic, 1).await?;
        }
        let change = Change::plan(&mut client, declaration, None, false).await?;
        if change.apply(&mut client, false).await? == Applied::Created {
            new += 1;
        }
    }
    if new > 0 {
        // Post the dashboard only on the first start, so that edits made in the web UI are kept.
        for dashboard in &dashboards() {
            post_dashboard(&mut client, dashboard, &[], false).await?;
        }
    }
    introduce(args, address, place, &declarations, new)?;

    let mut producer = Producer::new(connect(address).await?, ProducerOptions::default());
    let began_ms = system_ms();
    let mut generator = EventGenerator::new(began_ms.unsigned_abs(), began_ms);
    generator.delays_from_ms = began_ms + ON_TIME_MS;
    if new > 0 {
        make_past(&mut producer, &mut generator, args, began_ms).await?;
    }
    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    for Declaration { topic, .. } in &declarations {
        consumer.assign_topic(topic, StartOffset::Latest).await?;
    }
    let ended = async {
        match args.duration {
            Some(duration) => tokio::time::sleep(duration).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        result = produce(producer, generator, args.rate) => result,
        result = show(consumer, Screen::new(args.brokers), began_ms) => result,
        () = ship_orders(address) => Ok(()),
        () = ended => Ok(()),
    }
}

fn introduce(
    args: &DemoArgs,
    address: &str,
    place: &str,
    declarations: &[Declaration],
    new: usize,
) -> Result<(), CommandError> {
    let mut text = format!(
        "{place}{} events a second go to orders, views and requests; {} jobs {}\n",
        args.rate,
        declarations.len(),
        if new == 0 { "resume" } else { "start" },
    );
    if cfg!(debug_assertions) {
        text.extend([super::UNOPTIMISED, "\n"]);
    }
    text.push_str(&format!(
        "try in another terminal: streamgauge job list -b {address}\nCtrl-C stops the \
         demo, and the next start resumes it\n\nsome results, and all alerts:\n"
    ));
    print(&text)
}

/// Produces the historical events that lead up to `now_ms`.
async fn make_past(
    producer: &mut Producer,
    generator: &mut EventGenerator,
    args: &DemoArgs,
    now_ms: i64,
) -> Result<(), CommandError> {
    let rate = i64::from(args.rate);
    let past_ms = i64::try_from(args.past.as_millis()).unwrap_or(i64::MAX);
    let count = (past_ms / 1000).saturating_mul(rate).min(PAST_EVENTS_MAX);
    generator.delays_from_ms -= count * 1000 / rate;
    for before in (1..=count).rev() {
        send(producer, generator, now_ms - before * 1000 / rate).await?;
    }
    Ok(producer.flush().await?)
}

async fn send(
    producer: &mut Producer,
    generator: &mut EventGenerator,
    now_ms: i64,
) -> Result<(), CommandError> {
    let event = generator.next(now_ms);
    let record = ProducerRecord {
        topic: event.stream.topic(),
        timestamp: now_ms,
        key: Some(event.key.as_bytes()),
        value: Some(event.value.as_bytes()),
        ..ProducerRecord::default()
    };
    Ok(producer.send(&record).await?)
}

/// Produces `rate` events per second indefinitely. After a stall, it catches up on at most one
/// second's worth.
async fn produce(
    mut producer: Producer,
    mut generator: EventGenerator,
    rate: u32,
) -> Result<(), CommandError> {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = Instant::now();
    let mut owed = 0.0;
    loop {
        ticks.tick().await;
        owed += last.elapsed().as_secs_f64() * f64::from(rate);
        owed = f64::min(owed, f64::from(rate));
        last = Instant::now();
        while owed >= 1.0 {
            owed -= 1.0;
            send(&mut producer, &mut generator, system_ms()).await?;
        }
        producer.flush().await?;
    }
}

/// Prints results as they arrive, except those of the generated history.
async fn show(
    mut consumer: Consumer,
    mut screen: Screen,
    began_ms: i64,
) -> Result<(), CommandError> {
    loop {
        let mut records = consumer.poll(POLL_WAIT_MAX).await?;
        records.retain(|record| record.timestamp >= began_ms);
        let text = screen.lines(&records, system_ms());
        if !text.is_empty() {
            print(&text)?;
        }
    }
}

/// Consumes the orders in a consumer group indefinitely, so that the web UI has a group to show.
async fn ship_orders(address: &str) {
    loop {
        if let Err(error) = read_as_group(address).await {
            tracing::debug!(%error, "the consumer group of the demo joins again");
        }
        tokio::time::sleep(COMMIT_INTERVAL).await;
    }
}

async fn read_as_group(address: &str) -> Result<(), ClientError> {
    let topics = vec![Stream::Orders.topic().to_owned()];
    let options = GroupOptions::new(GROUP, topics, StartOffset::Latest);
    let mut member = GroupConsumer::new(connect(address).await?, options);
    loop {
        let commit_at = Instant::now() + COMMIT_INTERVAL;
        while Instant::now() < commit_at {
            for record in member.poll(POLL_WAIT_MAX).await? {
                member.processed(&record);
            }
        }
        member.commit().await?;
    }
}

async fn connect(address: &str) -> Result<Client, ClientError> {
    let mut options = ClientOptions::new(address);
    options.client_id = "streamgauge-demo".to_owned();
    Client::connect(options).await
}

async fn create_if_missing(
    client: &mut Client,
    topic: &str,
    partitions: i32,
) -> Result<(), ClientError> {
    let new = NewTopic {
        name: topic.to_owned(),
        partitions: Some(partitions),
        ..NewTopic::default()
    };
    match client.create_topic(&new, false).await {
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => Ok(()),
        result => result,
    }
}

/// The example declarations. A test makes sure that all of them are valid.
fn declarations() -> Vec<Declaration> {
    let parsed = EXAMPLES.iter().filter_map(|(name, text)| {
        let parsed = parse_declarations(text, name);
        parsed.ok()
    });
    parsed.flatten().collect()
}

fn dashboards() -> Vec<Dashboard> {
    let parsed = Documents::parse(DASHBOARD, "shop.yaml");
    parsed.map_or_else(|_| Vec::new(), |documents| documents.dashboards)
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::SourceTopic;
    use streamgauge_results::panel::{ChartedTopic, Review};

    use super::*;

    #[test]
    fn every_example_is_valid_and_named_after_its_topic() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
        let mut embedded = 0;
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "yaml") {
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let name = path.file_name().unwrap().to_str().unwrap();
            let parsed = parse_declarations(&text, name).unwrap();
            assert_eq!(format!("{}.yaml", parsed[0].topic), name);
            if let Some((_, known)) = EXAMPLES.iter().find(|(known, _)| *known == name) {
                assert_eq!(*known, text, "{name}");
                embedded += 1;
            }
        }
        assert_eq!(embedded, EXAMPLES.len());
        assert_eq!(declarations().len(), EXAMPLES.len());
    }

    #[test]
    fn the_port_of_the_web_ui_is_explained_only_if_it_is_not_the_wanted_one() {
        let address = SocketAddr::from(([127, 0, 0, 1], 34001));
        let first = "watch the shop at http://127.0.0.1:34001\n";
        assert_eq!(page_lines(address, 34001), format!("{first}\n"));
        assert_eq!(page_lines(address, 0), format!("{first}\n"));
        assert_eq!(
            page_lines(address, 34000),
            format!("{first}port 34000 is in use, so the web UI is on port 34001\n\n")
        );
    }

    #[test]
    fn no_rule_names_a_receiver_because_the_demo_has_none() {
        for declaration in declarations() {
            let of_rules = declaration.rules.iter().flat_map(|rule| &rule.notify);
            let receivers = of_rules.flatten().chain(&declaration.notify);
            assert_eq!(receivers.count(), 0, "{}", declaration.topic);
        }
    }

    #[test]
    fn the_dashboard_shows_columns_of_the_examples() {
        let declarations = declarations();
        let dashboards = dashboards();
        assert_eq!(dashboards.len(), 1);
        let review = Review::of(&dashboards[0], "shop.yaml", |topic| {
            let job = declarations.iter().find(|job| job.topic == topic);
            Some(ChartedTopic::declared(job.unwrap(), |_| SourceTopic::Plain, None).unwrap())
        });
        assert_eq!((review.errors, review.warnings), (vec![], vec![]));
    }

    #[test]
    fn what_the_examples_read_is_what_the_demonstration_writes() {
        let mut written = Stream::ALL.map(Stream::topic).map(str::to_owned).to_vec();
        for declaration in declarations() {
            assert!(written.contains(&declaration.from.topic));
            written.push(declaration.topic);
        }
    }
}
