//! `import TOPIC FILE…`: writes the rows of files as JSON records, with their event times as
//! timestamps. All files are validated before the first record is sent.

mod destination;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::value::RawValue;
use streamgauge_aggregator::health::count_text;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};
use streamgauge_files::{Error, FileFormat, Options};
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::Header;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::ConnectArgs;
use super::error::CommandError;
use super::files::{OpenFile, check_typed_columns};
use super::terminal::{print, printable, stop_signal};
use destination::{Destination, HEADER};

const OPERATION_TIME_MAX: Duration = Duration::from_secs(30);
const DRY_RUN_RECORDS: usize = 5;
const BATCH_BYTES_MAX: usize = 512 << 10;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The topic to write to. It is created if it does not exist.
    topic: String,
    /// The files to read, in order; - is stdin. gzip and zstd are decompressed.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Print the decisions and the first records of each file, and write nothing. Needs no broker.
    #[arg(long)]
    dry_run: bool,
    /// The format of the files. Default: detected.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// The time zone of times without an offset, such as Europe/Berlin. Default: that of the
    /// topic's last import, or UTC.
    #[arg(long, visible_alias = "timezone", value_name = "ZONE")]
    time_zone: Option<String>,
    /// The column with the record key, which selects the partition. Default: partition 0, so that
    /// the rows keep their order.
    #[arg(long, value_name = "COLUMN")]
    key: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    reading: Options,
}

pub(super) async fn run(args: &ImportArgs) -> Result<(), CommandError> {
    let mut destination = match args.dry_run && args.connect.connect(Duration::ZERO).await.is_err()
    {
        true => {
            eprintln!("No broker answers, so this dry run assumes a new topic.");
            Destination::default()
        }
        false => Destination::look_up(args.connect.connect_briefly().await?, &args.topic).await?,
    };
    let mut files = block_in_place(|| open(args, &mut destination))?;
    if args.dry_run {
        return block_in_place(|| files.iter_mut().try_for_each(print_first_records));
    }
    let mut client = args.connect.connect(OPERATION_TIME_MAX).await?;
    let bytes_max = destination
        .prepare(&mut client, &args.topic, &files, args.key.is_some())
        .await?;
    let options = ProducerOptions {
        // A batch is sent once it has passed this size, by at most as much again.
        batch_bytes_max: BATCH_BYTES_MAX.min(bytes_max / 4),
        delivery_timeout: OPERATION_TIME_MAX,
        ..ProducerOptions::default()
    };
    let mut sender = Sender {
        args,
        conventions: destination.header_value(),
        batch_bytes_max: options.batch_bytes_max,
        producer: Producer::new(client, options),
    };
    for file in &mut files {
        block_in_place(|| sender.send(file))?;
        let records = count_text(file.reader.report.rows, "record");
        print(&format!(
            "imported {records} from {} into {}\n",
            file.name, args.topic
        ))?;
    }
    Ok(())
}

fn open(args: &ImportArgs, destination: &mut Destination) -> Result<Vec<OpenFile>, CommandError> {
    let options = Options {
        format: args.format,
        time_zone: args.time_zone.clone(),
        ..args.reading.clone()
    };
    let mut files = Vec::new();
    for path in &args.files {
        let file = OpenFile::open(path, &options, &mut destination.last.conventions)?;
        file.print_decisions();
        let report = &file.reader.report;
        let is_missing = |key: &&String| report.columns.iter().all(|[name, ..]| name != *key);
        if let Some(key) = args
            .key
            .as_ref()
            .filter(is_missing)
            .filter(|_| report.rows > 0)
        {
            return Err(CommandError::Refused(format!(
                "{}: has no column '{key}' for --key",
                file.name
            )));
        }
        files.push(file);
    }
    check_typed_columns(&files, &options)?;
    Ok(files)
}

fn print_first_records(file: &mut OpenFile) -> Result<(), CommandError> {
    let mut lines = Vec::new();
    file.read(|record| {
        lines.push(printable(record.json) + "\n");
        if lines.len() < DRY_RUN_RECORDS {
            Ok(())
        } else {
            Err(Error::Stopped)
        }
    })?;
    print(&lines.concat())
}

struct Sender<'a> {
    args: &'a ImportArgs,
    producer: Producer,
    batch_bytes_max: usize,
    /// The value of the [`HEADER`] of each file's last record.
    conventions: Vec<u8>,
}

impl Sender<'_> {
    /// Blocks until the file is written. An error says how much of it is.
    fn send(&mut self, file: &mut OpenFile) -> Result<(), CommandError> {
        let (runtime, began_ms, rows) = (Handle::current(), now_ms(), file.reader.report.rows);
        let (stopped, mut sent, mut written) = (runtime.spawn(stop_signal()), 0, None);
        let header = [Header {
            key: HEADER,
            value: Some(&self.conventions),
        }];
        let outcome = file.read(|record| {
            sent += 1;
            let is_last = sent == rows || stopped.is_finished();
            let key = self
                .args
                .key
                .as_ref()
                .and_then(|it| key_of(record.json, it));
            let next = ProducerRecord {
                topic: &self.args.topic,
                partition: key.is_none().then_some(0),
                timestamp: record.time_ms.map_or(began_ms, |it| it.max(0)),
                key: key.as_deref().map(str::as_bytes),
                value: Some(record.json.as_bytes()),
                headers: if is_last { &header } else { &[] },
            };
            let sending = runtime.block_on(async {
                if record.json.len() >= self.batch_bytes_max {
                    self.producer.flush().await?;
                }
                self.producer.send(&next).await?;
                if is_last {
                    self.producer.flush().await
                } else {
                    Ok(())
                }
            });
            sending.map_err(|error| {
                Error::Invalid(format!("the batch up to {}: {error}", record.place))
            })?;
            written = self
                .producer
                .is_flushed()
                .then_some(record.place)
                .or(written);
            if is_last { Err(Error::Stopped) } else { Ok(()) }
        });
        stopped.abort();
        let cause = match outcome {
            Ok(()) if sent == rows => return Ok(()),
            Ok(()) => format!("{}: stopped", file.name),
            Err(error) => error.to_string(),
        };
        Err(CommandError::Refused(match written {
            Some(place) => format!("{cause}; the rows up to {place} are written"),
            None => format!("{cause}; no row of this file was acknowledged"),
        }))
    }
}

/// A text without its quotes, or any other value as JSON.
fn key_of(json: &str, column: &str) -> Option<String> {
    let members: std::collections::HashMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let value = members.get(column)?.get();
    serde_json::from_str(value).unwrap_or_else(|_| Some(value.to_owned()))
}
