//! Pre-aggregates source records on another broker or thread, on behalf of a job's combiner.
//!
//! The leader of a source partition does not have the job's watermark. But that is never above the
//! partition's own, so a record that is on time by the partition's watermark is on time for the
//! job. A [`PreAggregator`] aggregates such records into partials. All other records, including
//! unreadable ones, are *leftovers*: they are sent unaggregated, and the combiner classifies them.
//! So a pre-aggregate has the same effect as its records, and a lost or rejected one costs only
//! time.
//!
//! ```text
//! format   records in, filtered, rows unsigned
//!          | runs: count, each: source signed | to offset signed | watermark signed | active u8
//!              | leftovers: count, each: watermark signed | a batch with the record, bytes
//!          | internal partitions: count, each:
//!              starts of panes: count, each signed | records of partials: count, each bytes
//!          | see `observed.rs` | for each run: records sent unsigned | filtered unsigned | disorder
//!          | the odd values of `observed.rs` | the counts by pane
//!          | for each run: the skews of its leftovers, and its own, each signed
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_aggregates::disorder::Disorder;
use streamgauge_aggregates::pane_counts::PaneCounts;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::scope::Scope;
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords, RecordRef};

use super::broadcast::{LookupStart, TableExtent, Tables};
use super::offset_counts::SourceCounts;
use super::{CombineError, Combiner, CombinerConfig, DELTA_SAVED_BYTES, Source};

/// The combiner's offsets, watermarks and settings at the start of a pre-aggregate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreAggregateStart {
    internal_partitions: i32,
    decompressed_bytes_max: usize,
    /// The watermark by which the combiner classifies records as late.
    watermark: i64,
    sources: BTreeMap<i32, SourceStart>,
    scope: Scope,
    /// `observes` and `counts` are always true. Without them, a broker of 0.1.6 omits the last
    /// fields of its pre-aggregate.
    observes: bool,
    counts: bool,
    /// The classes of values that the combiner already knows, which need no further exemplar.
    classes: Vec<Vec<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lookups: Option<LookupStart>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floor: Option<i64>,
    /// Each source partition's event time minus Kafka timestamp, in the order of `sources`.
    skews_ms: Vec<i64>,
}

impl PreAggregateStart {
    /// The arguments for [`super::broadcast::TableLoader::seek`]; `None` without broadcast tables.
    pub fn tables(&self) -> Option<(Vec<TableExtent>, i64)> {
        let lookups = self.lookups.as_ref().filter(|it| !it.extents.is_empty())?;
        Some((lookups.extents.clone(), self.watermark))
    }

    /// Attaches the verified lookup tables to a start that came from another broker.
    pub fn set_tables(&mut self, tables: Tables) {
        if let Some(lookups) = &mut self.lookups {
            lookups.tables = Some(tables);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct SourceStart {
    offset: i64,
    watermark: i64,
    disorder_ms: i64,
}

/// The partials and leftovers of consecutive records of some source partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreAggregate {
    /// The number of records read, excluding leftovers.
    records_in: u64,
    filtered: u64,
    rows: u64,
    runs: Vec<Run>,
    /// The partials for each internal partition.
    shares: Vec<Share>,
    observed: Observed,
    /// The record counts by pane, without the leftovers.
    panes: PaneCounts,
}

/// Consecutive records of one source partition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    source: i32,
    to_offset: i64,
    watermark: i64,
    is_active: bool,
    skew_ms: i64,
    /// The record counts, without the leftovers.
    source_counts: SourceCounts,
    leftovers: Vec<Leftover>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leftover {
    /// The watermark of the record's partition when the record was read.
    watermark: i64,
    skew_ms: i64,
    batch: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Share {
    pane_starts: Vec<i64>,
    records: Vec<Bytes>,
}

/// Builds a [`PreAggregate`].
pub struct PreAggregator {
    /// Aggregates one source partition at a time, whose watermark decides if a record is on time.
    combiner: Combiner,
    sources: BTreeMap<i32, Source>,
    watermark: i64,
    runs: Vec<Run>,
    leftovers: usize,
}

impl PreAggregator {
    pub fn new(job: Arc<Plan>, start: PreAggregateStart) -> PreAggregator {
        let config = CombinerConfig {
            decompressed_bytes_max: start.decompressed_bytes_max,
            ..CombinerConfig::new(start.internal_partitions.max(1), 1)
        };
        let mut combiner = Combiner::new(job, config);
        combiner.set_scope(start.scope);
        combiner.floor = start.floor;
        combiner.counters.observed.exemplars.known = start.classes;
        let mut skews_ms = start.skews_ms.into_iter();
        for (partition, from) in start.sources {
            combiner.assign_source(partition, 0, from.offset, 0);
            if let Some(source) = combiner.sources.get_mut(&partition) {
                source.state.watermark = from.watermark;
                source.disorder_ms = from.disorder_ms;
                source.skew_ms = skews_ms.next().unwrap_or(0);
            }
        }
        if let Some(lookups) = start.lookups {
            combiner.begin_lookups(lookups);
        }
        PreAggregator {
            sources: std::mem::take(&mut combiner.sources),
            combiner,
            watermark: start.watermark,
            runs: Vec::new(),
            leftovers: 0,
        }
    }

    /// Each source partition with its next offset, in the order in which to read them.
    pub fn positions(&self) -> Vec<(i32, i64)> {
        let mut sources = Vec::from_iter(&self.sources);
        sources.sort_by_key(|(_, source)| source.state.watermark);
        sources
            .into_iter()
            .map(|(partition, source)| (*partition, source.next_offset))
            .collect()
    }

    /// The offset at which to stop reading a partition. See [`Combiner::end_offset`].
    pub fn end_offset(&self, partition: i32) -> i64 {
        let readable_to = self.sources.get(&partition).map(|it| it.readable_to);
        (self.combiner.end_offset(partition)).min(readable_to.unwrap_or(i64::MAX))
    }

    /// The lowest watermark of the source partitions.
    pub fn watermark(&self) -> i64 {
        self.sources
            .values()
            .map(|source| source.state.watermark)
            .min()
            .unwrap_or(i64::MAX)
    }

    pub fn has_leftovers(&self) -> bool {
        self.leftovers > 0
    }

    /// Calls `read` to add records of one source partition. `read` must not flush: the
    /// pre-aggregate is complete when the combiner is full.
    pub fn read<T>(
        &mut self,
        partition: i32,
        read: impl FnOnce(&mut Combiner) -> Result<T, CombineError>,
    ) -> Result<T, CombineError> {
        let missing = || CombineError::NotAssigned(partition);
        let mut source = self.sources.remove(&partition).ok_or_else(missing)?;
        // Use `is_quiet` to detect activity: any record with a usable event time clears it.
        source.is_quiet = true;
        self.combiner.watermark = self.watermark.max(source.state.watermark);
        self.combiner.sources.insert(partition, source);
        self.combiner.leftovers = Some(Vec::new());
        let outcome = read(&mut self.combiner);
        let mut source = self
            .combiner
            .sources
            .remove(&partition)
            .ok_or_else(missing)?;
        let leftovers = self.combiner.leftovers.take().unwrap_or_default();
        self.leftovers += leftovers.len();
        self.runs.push(Run {
            source: partition,
            to_offset: source.next_offset,
            watermark: source.state.watermark,
            is_active: !source.is_quiet,
            skew_ms: source.skew_ms,
            source_counts: std::mem::take(&mut source.source_counts),
            leftovers,
        });
        self.sources.insert(partition, source);
        outcome
    }

    pub fn finish(mut self) -> PreAggregate {
        self.combiner.encode_rows();
        self.combiner.send_counts();
        let shares = self.combiner.internals.iter_mut().map(|internal| Share {
            pane_starts: internal.open_panes.starts(),
            records: internal.builder.take_records(),
        });
        let panes = std::mem::take(self.combiner.counting.panes.counts());
        let counters = self.combiner.counters;
        PreAggregate {
            records_in: counters.records_in.saturating_sub(self.leftovers as u64),
            filtered: counters.filtered,
            rows: counters.rows_out,
            runs: self.runs,
            shares: shares.collect(),
            observed: counters.observed.for_pre_aggregate(),
            panes,
        }
    }
}

impl Combiner {
    /// True if another broker may pre-aggregate the partition. False if it is idle, or while some
    /// internal partitions have its next records already. See also [`Plan::may_delegate`].
    pub fn may_delegate(&self, partition: i32) -> bool {
        let source = self.sources.get(&partition);
        // The local copy of a lookup table needs each of the table's records.
        let is_copied = self.broadcasting.is_some() && self.job.is_table(partition);
        let source =
            source.filter(|it| self.job.may_delegate() && !is_copied && it.results.is_none());
        source.is_some_and(|source| source.next_offset >= source.covered_max && !source.state.idle)
    }

    /// The state from which a pre-aggregate of these source partitions starts.
    pub fn pre_aggregate_start(&self, partitions: &[i32]) -> PreAggregateStart {
        let sources = partitions
            .iter()
            .filter_map(|partition| Some((*partition, self.source_start(*partition)?)));
        let sources = BTreeMap::from_iter(sources);
        let skews_ms = sources
            .keys()
            .filter_map(|it| Some(self.sources.get(it)?.skew_ms));
        PreAggregateStart {
            skews_ms: skews_ms.collect(),
            internal_partitions: self.config.internal_partition_count,
            decompressed_bytes_max: self.config.decompressed_bytes_max,
            watermark: self.watermark.max(self.internal_watermark_max),
            sources,
            scope: self.scope.clone(),
            observes: true,
            counts: true,
            classes: self.counters.observed.exemplars.known.clone(),
            lookups: self.lookup_start(partitions),
            floor: self.floor,
        }
    }

    fn source_start(&self, partition: i32) -> Option<SourceStart> {
        let source = self
            .sources
            .get(&partition)
            .filter(|_| self.may_delegate(partition))?;
        Some(SourceStart {
            offset: source.next_offset,
            watermark: source.state.watermark,
            disorder_ms: source.disorder_ms,
        })
    }

    /// Applies a pre-aggregate as if the combiner had read its records. Returns false, and changes
    /// nothing, if the combiner has advanced since `start` or lacks the schema of a leftover.
    pub fn add_pre_aggregate(
        &mut self,
        start: &PreAggregateStart,
        pre_aggregate: PreAggregate,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        let fits = pre_aggregate.shares.len() == self.internals.len()
            && start.floor == self.floor
            && pre_aggregate
                .runs
                .iter()
                .all(|run| self.continues(start, run.source) && self.can_classify(run));
        if !fits {
            return Ok(false);
        }
        self.counters.records_in += pre_aggregate.records_in;
        self.counters.filtered += pre_aggregate.filtered;
        self.counters.rows_out += pre_aggregate.rows;
        if self.job.sends_events() {
            self.encoded_bytes += pre_aggregate.rows as usize * DELTA_SAVED_BYTES;
        }
        self.counting.panes.counts().add_all(&pre_aggregate.panes);
        self.counters.observed.add(pre_aggregate.observed, now_ms);
        for (internal, share) in self.internals.iter_mut().zip(pre_aggregate.shares) {
            for pane in share
                .pane_starts
                .into_iter()
                .filter_map(|start| self.assigner.watched_at(start))
            {
                internal.open_panes.add(pane);
            }
            internal.has_data |= !share.records.is_empty();
            internal.open_panes.have_changed |= !share.records.is_empty();
            self.encoded_bytes += share.records.iter().map(Bytes::len).sum::<usize>();
            internal.builder.add_records(share.records);
        }
        // Lift the memory limit: the partials mix all runs, so no flush may fall between two runs.
        let bytes_max = std::mem::replace(&mut self.config.pending_bytes_max, usize::MAX);
        let added = (pre_aggregate.runs.iter()).try_for_each(|run| self.add_run(run, now_ms));
        self.config.pending_bytes_max = bytes_max;
        added.map(|()| true)
    }

    /// True if the partition is still at its offset in `start`, and the partials are still on time.
    fn continues(&self, start: &PreAggregateStart, partition: i32) -> bool {
        let classified_at = self.watermark.max(self.internal_watermark_max);
        start.sources.get(&partition).is_some_and(|from| {
            self.source_start(partition) == Some(*from)
                && classified_at <= start.watermark.max(from.watermark)
        })
    }

    fn can_classify(&self, run: &Run) -> bool {
        run.leftovers.iter().all(|leftover| {
            let Ok(records) = BatchRecords::open(&leftover.batch, 0) else {
                return false;
            };
            records.iter().flatten().all(|record| {
                let reading = self.job.read(
                    run.source,
                    &record,
                    0,
                    &mut Default::default(),
                    &mut Vec::new(),
                );
                !matches!(reading, Reading::NeedsSchema { .. })
            })
        })
    }

    fn add_run(&mut self, run: &Run, now_ms: i64) -> Result<(), CombineError> {
        // Expect no missed offsets: the other broker's replica may have records deleted on this
        // one.
        self.expect_missed(run.source, Vec::new());
        if let Some(source) = self.sources.get_mut(&run.source) {
            source.source_counts.add(&run.source_counts);
            source.readable_to = source.readable_to.max(run.to_offset);
        }
        for leftover in &run.leftovers {
            self.advance_watermark(run.source, leftover.watermark)?;
            self.set_skew(run.source, leftover.skew_ms);
            if !self
                .add_batch(run.source, &leftover.batch, now_ms)?
                .complete
            {
                return Err(CombineError::Leftover(run.source));
            }
        }
        if run.is_active {
            self.set_skew(run.source, run.skew_ms);
            self.expect_records(run.source, now_ms)?;
        }
        self.advance_watermark(run.source, run.watermark)?;
        self.skip_to(run.source, run.to_offset)
    }

    fn set_skew(&mut self, partition: i32, skew_ms: i64) {
        if let Some(source) = self.sources.get_mut(&partition) {
            source.skew_ms = skew_ms;
        }
    }

    /// In a pre-aggregator, stores the record as a leftover and returns true. Otherwise returns
    /// false.
    #[cold]
    pub(super) fn leaves_over(
        &mut self,
        record: &RecordRef<'_>,
        watermark: i64,
        skew_ms: i64,
    ) -> bool {
        let Some(leftovers) = &mut self.leftovers else {
            return false;
        };
        let headers = Vec::from_iter(record.headers.map_while(Result::ok));
        let mut builder = BatchBuilder::new().base_offset(record.offset);
        builder.push(record.timestamp, record.key, record.value, &headers);
        // On failure, store an empty batch, which makes the combiner reject the pre-aggregate.
        let batch = builder.build().unwrap_or_default();
        self.encoded_bytes += batch.len();
        leftovers.push(Leftover {
            watermark,
            skew_ms,
            batch,
        });
        self.counting.left_over += 1;
        true
    }
}

impl PreAggregate {
    /// True if applying this pre-aggregate costs the combiner less than reading its records.
    pub fn saves_work(&self) -> bool {
        /// A leftover costs the combiner about as much as reading this many records.
        const LEFTOVER_RECORDS: usize = 8;
        let leftovers: usize = self.runs.iter().map(|run| run.leftovers.len()).sum();
        self.records_in > (leftovers * LEFTOVER_RECORDS) as u64
    }

    /// The number of records that were aggregated or filtered, without the leftovers.
    pub fn records(&self) -> u64 {
        self.records_in
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        for count in [self.records_in, self.filtered, self.rows] {
            put_unsigned(out, count);
        }
        put_list(out, &self.runs, |out, run| {
            for number in [run.source.into(), run.to_offset, run.watermark] {
                put_signed(out, number);
            }
            put_bool(out, run.is_active);
            put_list(out, &run.leftovers, |out, leftover| {
                put_signed(out, leftover.watermark);
                put_bytes(out, &leftover.batch);
            });
        });
        put_list(out, &self.shares, |out, share| {
            put_list(out, &share.pane_starts, |out, start| {
                put_signed(out, *start)
            });
            put_list(out, &share.records, |out, record| put_bytes(out, record));
        });
        self.observed.encode(out);
        for Run { source_counts, .. } in &self.runs {
            put_unsigned(out, source_counts.sent);
            put_unsigned(out, source_counts.filtered);
            source_counts.disorder.encode(out);
        }
        self.observed.encode_odd_values(out);
        self.panes.encode(out);
        for run in &self.runs {
            (run.leftovers.iter()).for_each(|it| put_signed(out, it.skew_ms));
            put_signed(out, run.skew_ms);
        }
    }

    pub fn decode(bytes: &Bytes) -> Result<PreAggregate, CodecError> {
        let mut reader = Reader::new("digest", bytes);
        let slice = |reader: &mut Reader<'_>| Ok(bytes.slice_ref(reader.bytes()?));
        let mut pre_aggregate = PreAggregate {
            records_in: reader.unsigned()?,
            filtered: reader.unsigned()?,
            rows: reader.unsigned()?,
            runs: read_list(&mut reader, |reader| {
                Ok(Run {
                    source: reader.signed32()?,
                    to_offset: reader.signed()?,
                    watermark: reader.signed()?,
                    is_active: reader.bool()?,
                    skew_ms: 0,
                    source_counts: SourceCounts::default(),
                    leftovers: read_list(reader, |reader| {
                        Ok(Leftover {
                            watermark: reader.signed()?,
                            skew_ms: 0,
                            batch: slice(reader)?,
                        })
                    })?,
                })
            })?,
            shares: read_list(&mut reader, |reader| {
                Ok(Share {
                    pane_starts: read_list(reader, |reader| reader.signed())?,
                    records: read_list(reader, slice)?,
                })
            })?,
            observed: Observed::decode(&mut reader)?,
            panes: PaneCounts::default(),
        };
        for Run { source_counts, .. } in &mut pre_aggregate.runs {
            (source_counts.sent, source_counts.filtered) = (reader.unsigned()?, reader.unsigned()?);
            source_counts.disorder = Disorder::decode(&mut reader)?;
        }
        pre_aggregate.observed.decode_odd_values(&mut reader)?;
        pre_aggregate.panes = PaneCounts::decode(&mut reader)?;
        for run in &mut pre_aggregate.runs {
            for leftover in &mut run.leftovers {
                leftover.skew_ms = reader.signed()?;
            }
            run.skew_ms = reader.signed()?;
        }
        reader.finish().map(|()| pre_aggregate)
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_unsigned(out, items.len() as u64);
    items.iter().for_each(|item| put(out, item));
}

fn read_list<T>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    (0..reader.count()?).map(|_| read(reader)).collect()
}
