//! Sends the lines of `produce`, and tracks which are written, so that an error can name the line
//! to resume from.

use std::ops::RangeInclusive;

use streamgauge_client::{ClientError, Producer, ProducerOptions, ProducerRecord};
use streamgauge_ingest::Error;
use streamgauge_ingest::split::Splitter;
use streamgauge_process::clock::system_ms;
use streamgauge_protocol::batch::Header;

use super::super::error::CommandError;
use super::super::record_line::{ParsedRecord, parse_json, parse_plain};
use super::super::terminal::printable;
use super::{Format, ProduceArgs};

/// The batch size for files. It is larger than the default, to wait less often for the broker's
/// disk.
const FILE_BATCH_BYTES_MAX: usize = 512 << 10;

/// Records with the numbers of their lines.
type Records = Vec<(Vec<u8>, RangeInclusive<u64>)>;

pub(super) struct Output<'a> {
    args: &'a ProduceArgs,
    splitter: Splitter,
    producer: Producer,
    batch_bytes_max: usize,
    /// The file name prefix for messages about the current input. Empty for stdin.
    pub file: String,
    /// How many lines of the current input have been sent (`lines`) and confirmed (`written`).
    pub lines: u64,
    written: u64,
}

impl<'a> Output<'a> {
    pub async fn connect(args: &'a ProduceArgs, is_bulk: bool) -> Result<Output<'a>, CommandError> {
        let client = args.connect.connect_with(|options| {
            options.operation_timeout = args.timeout;
            options.allow_auto_create_topics = true;
        });
        let mut client = client.await?;
        let mut options = ProducerOptions {
            acks: args.acks,
            compression: args.compression,
            delivery_timeout: args.timeout,
            ..ProducerOptions::default()
        };
        if is_bulk {
            client.partitions_of(&args.topic).await?;
            // Ignore errors: a user who may not describe the topic's configs keeps the default
            // batch size.
            let configs = client.describe_topic_configs(&args.topic).await;
            let mut configs = configs.into_iter().flatten();
            let limit = configs.find(|config| config.name == "max.message.bytes");
            if let Some(limit) = limit.and_then(|limit| limit.value?.parse::<usize>().ok()) {
                // Stay well below the limit, since a batch can grow to twice this size before it is
                // sent.
                options.batch_bytes_max = FILE_BATCH_BYTES_MAX.min(limit / 3);
            }
        }
        Ok(Output {
            args,
            splitter: splitter(args),
            batch_bytes_max: options.batch_bytes_max,
            producer: Producer::new(client, options),
            file: String::new(),
            lines: 0,
            written: 0,
        })
    }

    /// Finishes the current input, and starts the file `name`, or stdin if `None`.
    pub async fn begin(&mut self, name: Option<String>) -> Result<(), CommandError> {
        self.finish().await?;
        self.flush().await?;
        self.file = name.map_or(String::new(), |name| format!("{}: ", printable(&name)));
        (self.lines, self.written) = (0, 0);
        Ok(())
    }

    pub async fn push(&mut self, line: &[u8]) -> Result<(), CommandError> {
        let mut records = Records::new();
        let split = self.splitter.push(line, &mut collector(&mut records));
        self.send_all(records, split).await
    }

    /// Whether lines are buffered because they may belong to an incomplete multi-line record.
    pub fn is_waiting(&self) -> bool {
        self.splitter.is_waiting()
    }

    /// Sends each buffered line as a record of its own.
    pub async fn release(&mut self) -> Result<(), CommandError> {
        let mut records = Records::new();
        self.splitter.release(&mut collector(&mut records));
        self.send_all(records, Ok(())).await
    }

    /// Sends the rest of the current input.
    pub async fn finish(&mut self) -> Result<(), CommandError> {
        let mut records = Records::new();
        let ended = std::mem::replace(&mut self.splitter, splitter(self.args));
        let split = ended.finish(&mut collector(&mut records));
        self.send_all(records, split).await
    }

    /// Sends the records, then fails if `split` holds an error that the splitter met after them.
    async fn send_all(
        &mut self,
        records: Records,
        split: Result<(), Error>,
    ) -> Result<(), CommandError> {
        for (record, lines) in records {
            self.send(&record, lines).await?;
        }
        split.map_err(|error| {
            let written = match self.lines {
                0 => "none of this input is written".to_owned(),
                last => format!("the records up to line {last} are written"),
            };
            let file = &self.file;
            CommandError::Refused(format!(
                "{file}{error}; {written}; help: if it is text, use --lines"
            ))
        })
    }

    async fn send(&mut self, line: &[u8], lines: RangeInclusive<u64>) -> Result<(), CommandError> {
        // Flush before a large record, so that its rejection for size does not fail other records.
        if line.len() >= self.batch_bytes_max {
            self.flush().await?;
        }
        // Array elements may share a line, so that line counts as unwritten again.
        self.written = self.written.min(lines.start() - 1);
        self.lines = *lines.end();
        match send(&mut self.producer, self.args, line).await {
            Ok(()) if self.producer.is_flushed() => self.written = self.lines,
            Ok(()) => {}
            Err(CommandError::Client(error)) => return Err(self.failed(&error)),
            Err(reason) => {
                let (file, number) = (&self.file, lines.start());
                return Err(CommandError::Refused(format!(
                    "{file}line {number} {reason}"
                )));
            }
        }
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), CommandError> {
        let flushed = self.producer.flush().await;
        flushed.map_err(|error| self.failed(&error))?;
        self.written = self.lines;
        Ok(())
    }

    fn failed(&self, error: &ClientError) -> CommandError {
        let (file, first, last) = (&self.file, self.written + 1, self.lines);
        let lines = match first < last {
            true => format!("lines {first} to {last}"),
            false => format!("line {last}"),
        };
        let before = if first > 1 {
            "; the earlier lines are written"
        } else {
            ""
        };
        CommandError::Refused(format!("{file}{lines}: {error}{before}"))
    }
}

fn splitter(args: &ProduceArgs) -> Splitter {
    match args.lines || args.key_separator.is_some() {
        true => Splitter::by_line(),
        false => Splitter::default(),
    }
}

fn collector(records: &mut Records) -> impl FnMut(&[u8], RangeInclusive<u64>) {
    |record, lines| records.push((record.to_vec(), lines))
}

async fn send(
    producer: &mut Producer,
    args: &ProduceArgs,
    line: &[u8],
) -> Result<(), CommandError> {
    let parsed: ParsedRecord = match args.format {
        Format::Plain => parse_plain(line, args.key_separator.as_deref().map(str::as_bytes)),
        Format::Json => parse_json(line),
    }
    .map_err(CommandError::Refused)?;
    let headers: Vec<Header<'_>> = parsed
        .headers
        .iter()
        .map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        })
        .collect();
    let record = ProducerRecord {
        topic: &args.topic,
        partition: args.partition.or(parsed.partition),
        timestamp: parsed.timestamp.unwrap_or_else(system_ms),
        key: parsed.key.as_deref(),
        value: parsed.value.as_deref(),
        headers: &headers,
    };
    Ok(producer.send(&record).await?)
}
