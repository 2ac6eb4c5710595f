//! The destination topic of an import: the conventions of its records, the rows that it already
//! has, and the configs needed for old timestamps.

use std::collections::BTreeSet;

use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, Consumer};
use streamgauge_config::RETENTION_CLOCK;
use streamgauge_diagnostics::count_text;
use streamgauge_files::{Conventions, Error, Fingerprint, ImportOptions, Reader};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::error::ErrorCode;
use tokio::runtime::Handle;

use super::ledger::{Entry, FILES_MAX, Ledger};
use super::lookup::{Found, rows_in};
use super::overlap::{Overlap, ROWS_MAX, compare, digest};
use crate::error::OperationError;

const RETENTION: &str = "retention.ms";

#[derive(Debug, Default)]
pub struct Destination {
    topic: String,
    pub conventions: Conventions,
    pub warnings: Vec<String>,
    /// The changes that were made to the topic.
    pub changes: Vec<String>,
    exists: bool,
    pub(super) found: Found,
    /// The ledger as it will be once the planned files are written, and the number of those files.
    planned: Ledger,
    planned_files: usize,
    /// Reads stored rows, to find those that a file repeats.
    consumer: Option<Consumer>,
    is_compacted: bool,
}

/// The rows of a file that the topic lacks.
#[derive(Debug, Default)]
pub struct Pending {
    /// The ledger entries to write: an unfinished import, a new import of the rows after it, or
    /// both.
    pub(super) entries: Vec<Entry>,
    /// The numbers of the rows to skip because another file already supplied them.
    pub(super) skipped: BTreeSet<u64>,
    /// The number of rows that are written already.
    pub known: u64,
    /// The event times and digests of the rows to write, computed when a later file needs them.
    digests: Option<Vec<(i64, u64)>>,
}

impl Pending {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn digests(&mut self, file: &mut Reader) -> Result<&[(i64, u64)], Error> {
        if self.digests.is_none() {
            let written = self.entries.first().map_or(u64::MAX, |it| it.written);
            let rows = rows_of(file, (i64::MIN, i64::MAX))?.into_iter();
            let rows = rows.filter(|it| it.0 > written && !self.skipped.contains(&it.0));
            self.digests = Some(rows.map(|(_, time_ms, digest)| (time_ms, digest)).collect());
        }
        Ok(self.digests.as_deref().unwrap_or_default())
    }
}

/// The topic properties that a sender needs.
pub(super) struct Topic {
    pub name: String,
    pub partitions: i32,
    pub batch_bytes_max: usize,
    pub is_compacted: bool,
}

impl Destination {
    pub async fn look_up(mut client: Client, topic: &str) -> Result<Destination, OperationError> {
        let mut destination = Destination {
            topic: topic.to_owned(),
            ..Destination::default()
        };
        match client.describe_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(destination);
            }
            described => described?,
        };
        let configs = client.describe_topic_configs(topic).await?;
        let mut policy = configs.iter().filter(|it| it.name == "cleanup.policy");
        let is_compacted =
            policy.any(|it| it.value.as_ref().is_some_and(|it| it.contains("compact")));
        let (found, consumer) = Found::in_topic(client, topic).await?;
        let mut conventions = found.last.conventions.clone();
        if found.last.number == 0 {
            let types = found.sampled.iter();
            let types = types.filter_map(|(name, kind)| Some((name.clone(), (*kind)?)));
            conventions.types.extend(types);
        }
        if found.has_other_format {
            destination.warnings.push(format!(
                "topic {topic} has records that are not JSON, and a query reads only one format"
            ));
        }
        Ok(Destination {
            conventions,
            exists: true,
            consumer: Some(consumer),
            is_compacted,
            planned: found.ledger.clone(),
            found,
            ..destination
        })
    }

    /// Finds the rows that the topic lacks once the files planned `before` are written. Adds its
    /// warnings to the file's report. Blocks.
    pub fn plan<'b>(
        &mut self,
        file: &mut Reader,
        before: impl Iterator<Item = (&'b mut Reader, &'b mut Pending)>,
        options: &ImportOptions,
    ) -> Result<Pending, Error> {
        let rows = file.report.rows;
        if rows == 0 {
            file.report.warnings.push("has no rows".to_owned());
            return Ok(Pending::default());
        }
        let beginnings = file.fingerprints(&sizes(self.planned.entries().map(|it| it.file)))?;
        let whole = beginnings.last().copied().unwrap_or_default();
        let earlier = self.planned.find(&beginnings).cloned();
        let earlier = earlier.filter(|it| !options.force || it.file == whole && !it.is_done());
        // Restart an unfinished import that skipped rows. The new import finds its written rows by
        // comparison with the stored ones.
        let earlier = earlier.filter(|it| it.is_done() || !it.skips_rows);
        let mut pending = Pending::default();
        let covered = match &earlier {
            Some(earlier) if earlier.is_done() && earlier.file == whole => rows,
            Some(earlier) if earlier.is_done() => earlier.rows.min(rows),
            Some(earlier) => {
                self.check_resumable(earlier, rows, earlier.file == whole, options)?;
                pending.entries.push(earlier.clone());
                earlier.rows
            }
            None if options.force => 0,
            None => self.known_without_ledger(file)?,
        };
        pending.known = pending.entries.first().map_or(covered, |it| it.written);
        let grown = earlier.as_ref().filter(|it| it.file != whole);
        if let Some((number, crc)) = grown.and_then(|it| Some((it.rows, it.last_crc?))) {
            check_unchanged(file, number, crc)?;
        }
        let period = file.report.period_ms.as_ref();
        let period_ms = period.map(|it| (*it.start(), *it.end()));
        // Skip the comparison for a compacted topic, where a repeated row only replaces its key.
        let is_compared = covered < rows && !options.force && !self.is_compacted;
        let shared = period_ms.and_then(|it| self.shared_period(it, &beginnings));
        if let Some(shared) = shared.filter(|_| is_compared) {
            pending.skipped = self.repeated_rows(file, covered, before, shared)?;
            pending.known += pending.skipped.len() as u64;
        }
        if let Some(last) = (covered + 1..=rows).rfind(|it| !pending.skipped.contains(it)) {
            pending.entries.push(Entry {
                id: self.planned.next_id(),
                file: whole,
                rows: last,
                period_ms,
                continues: grown.map(|it| it.id),
                written: covered,
                skips_rows: !pending.skipped.is_empty(),
                ..Entry::default()
            });
        }
        for entry in &pending.entries {
            self.planned.add(entry.after(entry.rows));
        }
        self.planned_files += 1;
        if self.planned_files == FILES_MAX + 1 {
            self.warnings.push(format!(
                "a topic remembers {FILES_MAX} files, so repeating this command would write some \
                 of them again"
            ));
        }
        Ok(pending)
    }

    /// Fails unless resuming the import would number and partition the rows as `earlier` did.
    fn check_resumable(
        &self,
        earlier: &Entry,
        rows: u64,
        is_same: bool,
        options: &ImportOptions,
    ) -> Result<(), Error> {
        let cause = match &earlier.partitioning {
            _ if rows < earlier.rows || is_same && rows > earlier.rows => format!(
                "found {}, and this one {rows}; help: repeat its flags",
                count_text(earlier.rows, "row")
            ),
            Some((key, _)) if options.key.as_ref() != Some(key) => {
                format!("had --key {key}; help: repeat its flags")
            }
            Some((_, count)) if *count > self.found.partitions => {
                format!("wrote to {count} partitions; help: import the file into another topic")
            }
            None if options.key.is_some() => "had no --key; help: repeat its flags".to_owned(),
            _ => return Ok(()),
        };
        Err(Error::Invalid(format!("its unfinished import {cause}")))
    }

    /// The number of the file's rows that were imported by an older release, which kept no ledger.
    fn known_without_ledger(&self, file: &mut Reader) -> Result<u64, Error> {
        let files = &self.found.last.files;
        if files.is_empty() {
            return Ok(0);
        }
        let beginnings = file.raw_fingerprints(&sizes(files.iter().copied()))?;
        let longest = beginnings.iter().filter(|it| files.contains(it)).max();
        longest.map_or(Ok(0), |it| file.records_within(it.0))
    }

    /// The part of a file's period in which other files have rows.
    fn shared_period(&self, (first, last): (i64, i64), own: &[Fingerprint]) -> Option<(i64, i64)> {
        let others = (self.planned.entries()).filter(|it| it.skips_rows || !own.contains(&it.file));
        let periods = others.filter_map(|it| it.period_ms);
        let shared = periods.map(|(from, to)| (from.max(first), to.min(last)));
        let shared = shared.filter(|(from, to)| from <= to);
        shared.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// Returns the numbers of the file's rows in this period that the topic already has, or will
    /// get from the files `before`. Excludes the first `imported` rows.
    fn repeated_rows<'b>(
        &mut self,
        file: &mut Reader,
        imported: u64,
        before: impl Iterator<Item = (&'b mut Reader, &'b mut Pending)>,
        (from_ms, to_ms): (i64, i64),
    ) -> Result<BTreeSet<u64>, Error> {
        let [from, to] = [from_ms, to_ms].map(|it| timestamp_text(it).replace(".000", ""));
        let overlap =
            format!("its times overlap those of another imported file, from {from} to {to}");
        let refusal = |cause: String| {
            Error::Invalid(format!(
                "{overlap}, and {cause}, so nothing is written; help: remove the rows of that \
                 period, or write all rows with --force"
            ))
        };
        let mut stored = match self.consumer.as_mut().filter(|_| self.found.has_records) {
            Some(consumer) => Handle::current()
                .block_on(rows_in(consumer, &self.topic, (from_ms, to_ms)))
                .map_err(|error| Error::Invalid(error.to_string()))?,
            None => Vec::new(),
        };
        for (other, pending) in before {
            let period = other.report.period_ms.clone();
            if period.is_some_and(|it| *it.start() <= to_ms && from_ms <= *it.end()) {
                let rows = pending.digests(other)?.iter();
                stored.extend(rows.filter(|it| (from_ms..=to_ms).contains(&it.0)));
            }
            if stored.len() > ROWS_MAX {
                break;
            }
        }
        let own = rows_of(file, (from_ms, to_ms))?;
        if stored.len().max(own.len()) > ROWS_MAX {
            return Err(refusal(format!(
                "over {ROWS_MAX} rows are too many to compare"
            )));
        }
        let own = Vec::from_iter(own.into_iter().map(|(number, _, digest)| (number, digest)));
        match compare(&own, imported, stored.into_iter().map(|it| it.1)) {
            Overlap::Known(numbers) => Ok(numbers),
            Overlap::Disjoint => {
                let warning =
                    format!("{overlap}, but no rows are equal; a changed row counts twice");
                file.report.warnings.push(warning);
                Ok(BTreeSet::new())
            }
            Overlap::Unclear { equal, rows } => Err(refusal(format!(
                "only {equal} of its {} there equal stored ones",
                count_text(rows as u64, "row")
            ))),
        }
    }

    /// A dry run: collects an import's warnings and topic changes, and fails as the import would.
    pub async fn preview(
        &mut self,
        client: &mut Client,
        files: &[&Reader],
        has_keys: bool,
    ) -> Result<(), OperationError> {
        if self.exists {
            self.prepare(client, files, has_keys, true).await?;
        }
        Ok(())
    }

    /// Creates the topic if necessary, and fails if it would reject a record.
    pub(super) async fn prepare(
        &mut self,
        client: &mut Client,
        files: &[&Reader],
        has_keys: bool,
        is_dry_run: bool,
    ) -> Result<Topic, OperationError> {
        let topic = &self.topic.clone();
        if self.found.has_records
            && self.found.last.number == 0
            && files.iter().any(|it| it.report.assumes_utc)
        {
            self.warnings.push(format!(
                "the time zone of the earlier records in {topic} is unknown, and these times are \
                 read in UTC (see --time-zone)"
            ));
        }
        if !self.exists {
            let configs = vec![(RETENTION.to_owned(), "-1".to_owned())];
            let new = NewTopic {
                name: topic.to_owned(),
                configs,
                ..NewTopic::default()
            };
            client.create_topic(&new, false).await?;
            self.found.partitions = client.partitions_of(topic).await?.len() as i32;
            self.changes
                .push(format!("created topic {topic}, with unlimited retention"));
        }
        let configs = client.describe_topic_configs(topic).await?;
        let config = |name: &str| configs.iter().find(|it| it.name == name);
        let text = |name: &str| {
            config(name)
                .and_then(|it| it.value.as_deref())
                .unwrap_or_default()
        };
        let limit = |name: &str| {
            text(name)
                .parse()
                .ok()
                .filter(|it| *it >= 0)
                .unwrap_or(i64::MAX)
        };
        let remedy = |name: &str, value: i64| {
            format!("streamgauge topic alter {topic} --config {name}={value}")
        };
        if text("cleanup.policy").contains("compact") && !has_keys {
            return Err(OperationError::Refused(format!(
                "topic {topic} is compacted; help: name a column with --key"
            )));
        }
        let (now_ms, mut oldest_ms) = (now_ms(), i64::MAX);
        for file in files {
            let check = |name: &str, needed: i64, what: String| match needed <= limit(name) {
                true => Ok(()),
                false => Err(OperationError::Refused(format!(
                    "{}: {what} is past the topic's limit, so nothing is written; help: raise the \
                     limit with `{}`",
                    file.name(),
                    remedy(name, needed.saturating_mul(2))
                ))),
            };
            if let Some((size, place)) = file.report.largest {
                check(
                    "max.message.bytes",
                    size as i64,
                    format!("the size of {place}"),
                )?;
            }
            if let Some(period) = &file.report.period_ms {
                let (first, last, what) = (*period.start(), *period.end(), |ms| {
                    format!("the event time {}", timestamp_text(ms))
                });
                check("message.timestamp.after.max.ms", last - now_ms, what(last))?;
                check(
                    "message.timestamp.before.max.ms",
                    now_ms - first,
                    what(first),
                )?;
                oldest_ms = oldest_ms.min(first);
            }
        }
        if oldest_ms < 0 {
            self.warnings.push(
                "event times before 1970 get the timestamp 0; query their column instead"
                    .to_owned(),
            );
        }
        if text("message.timestamp.type") == "LogAppendTime" {
            self.warnings.push(format!(
                "topic {topic} has LogAppendTime, so its timestamps are not the event times"
            ));
        } else if now_ms.saturating_sub(oldest_ms) > limit(RETENTION)
            && text("cleanup.policy").contains("delete")
            && !["write", "newest"].contains(&text(RETENTION_CLOCK))
        {
            let is_default = config(RETENTION).is_some_and(|it| !it.is_own);
            let (name, value, effect) = match self.found.has_records {
                true => (RETENTION_CLOCK, "write", "counts retention from the write"),
                false => (RETENTION, "-1", "has unlimited retention"),
            };
            let change = [(name.to_owned(), Some(value.to_owned()))];
            if !is_default
                || (client.alter_topic_configs(topic, &change, is_dry_run).await).is_err()
            {
                return Err(OperationError::Refused(format!(
                    "the retention of topic {topic} would delete the records from before {} on \
                     arrival, so nothing is written; help: keep them with `{}`",
                    timestamp_text(now_ms - limit(RETENTION)),
                    remedy(RETENTION, -1)
                )));
            }
            let when = if is_dry_run { "then" } else { "now" };
            self.changes.push(format!(
                "topic {topic} {when} {effect}, since the default would delete these records"
            ));
        }
        Ok(Topic {
            name: topic.clone(),
            partitions: self.found.partitions,
            batch_bytes_max: limit("max.message.bytes") as usize,
            is_compacted: text("cleanup.policy").contains("compact"),
        })
    }
}

/// Returns the row number, event time and digest of each row in a period. Stops collecting at one
/// more than [`ROWS_MAX`].
fn rows_of(file: &mut Reader, (from_ms, to_ms): (i64, i64)) -> Result<Vec<(u64, i64, u64)>, Error> {
    let (mut rows, mut number) = (Vec::new(), 0);
    file.read(|record| {
        number += 1;
        let time_ms = record.time_ms.filter(|it| (from_ms..=to_ms).contains(it));
        let time_ms = time_ms.filter(|_| rows.len() <= ROWS_MAX);
        rows.extend(time_ms.map(|it| (number, it, digest(record.json.as_bytes()))));
        Ok(())
    })?;
    Ok(rows)
}

/// Fails unless the last imported row of a grown file still has this CRC-32.
fn check_unchanged(file: &mut Reader, last: u64, crc: u32) -> Result<(), Error> {
    let (mut number, mut changed) = (0, None);
    file.read(|record| {
        number += 1;
        if number == last && crc32fast::hash(record.json.as_bytes()) != crc {
            changed = Some(record.place);
        }
        Ok(())
    })?;
    changed.map_or(Ok(()), |place| {
        Err(Error::Invalid(format!(
            "{place} has changed since it was imported, or is read with other flags, so nothing is \
             written; help: repeat the earlier flags, or import the file into a new topic"
        )))
    })
}

fn sizes(files: impl Iterator<Item = Fingerprint>) -> Vec<u64> {
    Vec::from_iter(BTreeSet::from_iter(files.map(|it| it.0)))
}
