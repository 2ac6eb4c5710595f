//! Sends the records of files, and reports how far a failed import has come.

use std::collections::HashMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use serde_json::value::RawValue;
use streamgauge_client::{Client, ClientError, Producer, ProducerOptions, ProducerRecord};
use streamgauge_files::{Error, Reader, Record};
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::Header;
use tokio::runtime::Handle;

use super::destination::{Destination, HEADER};
use crate::OperationError;

pub const OPERATION_TIME_MAX: Duration = Duration::from_secs(30);
const BATCH_BYTES_MAX: usize = 512 << 10;

pub struct Sender {
    topic: String,
    /// The column with the record key.
    key: Option<String>,
    producer: Producer,
    batch_bytes_max: usize,
    /// The value of the [`HEADER`] of each file's first and last record.
    conventions: Vec<u8>,
    began_ms: i64,
}

impl Sender {
    /// Prepares the topic for these files, and fails if it would reject a record.
    pub async fn new(
        mut client: Client,
        destination: &mut Destination,
        files: &[&Reader],
        key: Option<String>,
    ) -> Result<Sender, OperationError> {
        let bytes_max = destination
            .prepare(&mut client, files, key.is_some())
            .await?;
        let options = ProducerOptions {
            // A batch is sent once it has passed this size, by at most as much again.
            batch_bytes_max: BATCH_BYTES_MAX.min(bytes_max / 4),
            delivery_timeout: OPERATION_TIME_MAX,
            ..ProducerOptions::default()
        };
        Ok(Sender {
            topic: destination.topic.clone(),
            key,
            conventions: destination.header_value(),
            batch_bytes_max: options.batch_bytes_max,
            producer: Producer::new(client, options),
            began_ms: now_ms(),
        })
    }

    /// Blocks until the file is written. An error says how much of it is.
    pub fn send(
        &mut self,
        file: &mut Reader,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), OperationError> {
        let (runtime, rows) = (Handle::current(), file.report.rows);
        let (mut sent, mut written) = (0, None);
        let outcome = file.read(|record| {
            sent += 1;
            let is_last = sent == rows || is_stopped();
            let sending = block_on(&runtime, self.send_record(record, sent == 1 || is_last));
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
        let cause = match outcome {
            Ok(()) if sent == rows => return Ok(()),
            Ok(()) => format!("{}: stopped", file.name()),
            Err(error) => format!("{}: {error}", file.name()),
        };
        Err(OperationError::Refused(match written {
            Some(place) => format!("{cause}; the rows up to {place} are written"),
            None => format!("{cause}; no row of this file was acknowledged"),
        }))
    }

    /// A record at either end of its file gets the header, and is flushed.
    async fn send_record(
        &mut self,
        record: Record<'_>,
        is_at_end: bool,
    ) -> Result<(), ClientError> {
        let header = [Header {
            key: HEADER,
            value: Some(&self.conventions),
        }];
        let key = self.key.as_ref().and_then(|it| key_of(record.json, it));
        let next = ProducerRecord {
            topic: &self.topic,
            partition: key.is_none().then_some(0),
            timestamp: record.time_ms.map_or(self.began_ms, |it| it.max(0)),
            key: key.as_deref().map(str::as_bytes),
            value: Some(record.json.as_bytes()),
            headers: if is_at_end { &header } else { &[] },
        };
        if record.json.len() >= self.batch_bytes_max {
            self.producer.flush().await?;
        }
        self.producer.send(&next).await?;
        if is_at_end {
            self.producer.flush().await?;
        }
        Ok(())
    }
}

/// Most records are only buffered, which costs less than entering the runtime.
fn block_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    match future
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(output) => output,
        Poll::Pending => runtime.block_on(future),
    }
}

/// A text without its quotes, or any other value as JSON.
fn key_of(json: &str, column: &str) -> Option<String> {
    let members: HashMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let value = members.get(column)?.get();
    serde_json::from_str(value).unwrap_or_else(|_| Some(value.to_owned()))
}
