//! A job whose combiner does its lookups gives the outputs of one that leaves them to merge.

mod rows;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_batch::explain::explain;
use streamgauge_catalog::check::{compile, parse};
use streamgauge_formats::decode::columns::ColumnDecoder;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::layout::Layout;
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
use streamgauge_stream::combine::broadcast::{Fallback, TableLoader, Tables};
use streamgauge_stream::combine::offset_counts::{OffsetCounts, SourceCounts};
use streamgauge_stream::combine::pre_aggregate::{PreAggregate, PreAggregateStart, PreAggregator};
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig, Outputs};

/// The records have their times relative to this.
const BASE_MS: i64 = 1_760_000_000_000;
const NOW_MS: i64 = BASE_MS + 1_000_000;
const PARTITIONS: i32 = 2;

const HEAD: &str = "topic: out\ndead_letter: { topic: dead }\n\
                    time: { field: ts, unit: ms, max_out_of_orderness: 3ms }\n";
const WINDOWS: &str = "late: { topic: late }\nwindow: { tumbling: 10ms }\n";
const BY_KEY: &str = "from: { topic: e }\njoin: [{ table: t, on: e.k = t.key }]\n\
                      group_by: [t.name]\naggregate: { c: count(*), s: sum(e.x * t.n) }\n";

fn sql(text: &str) -> String {
    format!("sql: {}\n", serde_json::json!(text))
}

fn queries() -> Vec<String> {
    let tumble = "TUMBLE(e.ts, INTERVAL '0.01' SECOND)";
    vec![
        format!("{BY_KEY}{WINDOWS}"),
        BY_KEY.to_owned(),
        BY_KEY.replace("[t.name]", "[t.key, t.name]"),
        BY_KEY.replace("t.key", "t.id").replace("[t.name]", "[t.id]"),
        format!(
            "from: {{ topic: e }}\njoin: [{{ table: t, on: e.k = t.id and e.x > t.n, type: left }}]\n\
             where: e.x < 4 or t.n = 1\ngroup_by: [u: upper(t.name), e.x]\n\
             aggregate: {{ q: sum(e.x / t.n), l: last_value(t.name) }}\n{WINDOWS}"
        ),
        "from: { topic: e, bad_values: null }\njoin:\n- { table: t, on: e.k = t.key, type: left }\n\
         - { table: u, on: t.n = u.key }\ngroup_by: [a: t.name, b: u.name]\n\
         aggregate: { m: max(e.x / u.n) }\nwindow: { hopping: 8ms, every: 4ms }\n\
         allowed_lateness: 4ms\n"
            .to_owned(),
        sql(&format!(
            "SELECT v.m, count(DISTINCT e.x) AS c FROM e LEFT JOIN \
             (SELECT id, n, 6 / n AS m FROM t WHERE n <> 2) FOR SYSTEM_TIME AS OF e.ts AS v \
             ON e.k = v.id AND e.x = v.n WHERE e.x > 0 GROUP BY {tumble}, v.m"
        )),
        sql("SELECT max(c) AS most, sum(c) AS total FROM (SELECT name, count(*) AS c FROM \
             (SELECT t.name FROM e JOIN t FOR SYSTEM_TIME AS OF e.ts ON e.x + 0 = t.key) \
             GROUP BY name)"),
        sql("SELECT count(*) AS c, sum(t.n) AS s FROM e \
             LEFT JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON e.k = t.key"),
    ]
}

/// The value is JSON with single quotes.
#[derive(Debug, Clone)]
struct Record {
    offset: i64,
    timestamp: i64,
    key: Option<String>,
    value: Option<String>,
}

#[derive(Default)]
struct Topics {
    logs: BTreeMap<i32, Vec<Record>>,
    ends: BTreeMap<i32, i64>,
}

impl Topics {
    fn append(&mut self, source: i32, timestamp: i64, key: Option<&str>, value: Option<String>) {
        let end = self.ends.entry(source).or_default();
        self.logs.entry(source).or_default().push(Record {
            offset: *end,
            timestamp: BASE_MS + timestamp,
            key: key.map(str::to_owned),
            value: value.map(|json| json.replace('\'', "\"")),
        });
        *end += 1;
    }

    fn end(&self, source: i32) -> i64 {
        self.ends.get(&source).copied().unwrap_or(0)
    }

    fn batches(&self, source: i32, from: i64) -> Vec<Bytes> {
        let records = self.logs.get(&source).into_iter().flatten();
        let batches = records.filter(|it| it.offset >= from).map(|it| {
            let [key, value] = [&it.key, &it.value].map(|it| it.as_deref().map(str::as_bytes));
            let batch = BatchBuilder::new().base_offset(it.offset);
            batch.record(it.timestamp, key, value).build().unwrap()
        });
        batches.collect()
    }

    /// Compacts the tables, and deletes their first records.
    fn clean(&mut self, plan: &Plan, deleted: usize) {
        for (_, log) in self.logs.iter_mut().filter(|it| plan.is_table(*it.0)) {
            let last = BTreeMap::from_iter(log.iter().map(|it| (it.key.clone(), it.offset)));
            log.retain(|it| {
                last[&it.key] == it.offset && (it.value.is_some() || it.offset % 2 > 0)
            });
            log.drain(..deleted.min(log.len()));
        }
    }

    fn load(&self, loader: &mut TableLoader) {
        while let Some((source, offset)) = loader.unread() {
            for batch in self.batches(source, offset) {
                loader.add_batch(source, &batch).unwrap();
            }
            loader.skip_to(source, self.end(source));
        }
    }
}

struct Rig {
    plan: Arc<Plan>,
    sources: Vec<i32>,
    combiner: Combiner,
    /// Set if combine does lookups.
    tables: Option<Tables>,
    /// The tables of a remote worker.
    worker: TableLoader,
    mergers: Vec<Merger>,
    /// One for each partition that combine sends to.
    ledgers: Vec<BTreeMap<i32, SourceCounts>>,
    /// True once a batch was lost. Merge's counts of lookups are not exact then.
    has_crashed: bool,
    outputs: Vec<Outputs>,
    bytes: usize,
    now_ms: i64,
}

impl Rig {
    fn new(query: &str, broadcasts: bool, parallelism: i32) -> Rig {
        Rig::with_layout(query, broadcasts, |it| it.layout_for(parallelism, true, 1))
    }

    fn with_layout(query: &str, broadcasts: bool, of: impl Fn(&Plan) -> Option<Layout>) -> Rig {
        let plan = compile("out", format!("{HEAD}{query}"));
        let plan = plan.unwrap_or_else(|diagnostics| panic!("{query}: {diagnostics}"));
        assert!(plan.has_broadcast_joins(), "{query}");
        let layout = of(&plan).unwrap();
        let plan = Arc::new(plan.with_layout(&layout).unwrap());
        let of_input = |input| (0..PARTITIONS).map(move |it| source_id(input, it));
        let sources = Vec::from_iter((0..plan.inputs().len()).flat_map(of_input));
        let count = sources.len() as i32;
        let merger = |at| Merger::new(Arc::clone(&plan), at, count, MergerConfig::default());
        let mut rig = Rig {
            combiner: Combiner::new(Arc::clone(&plan), CombinerConfig::new(1, count)),
            tables: broadcasts.then(Tables::default),
            worker: TableLoader::new(Arc::clone(&plan)),
            mergers: (0..layout.partitions()).map(merger).collect(),
            ledgers: vec![BTreeMap::new(); layout.sources() as usize],
            has_crashed: false,
            outputs: Vec::new(),
            bytes: 0,
            now_ms: NOW_MS,
            sources,
            plan,
        };
        rig.restart(&Topics::default());
        rig
    }

    fn restart(&mut self, topics: &Topics) {
        let config = CombinerConfig {
            empty_range_interval_ms: 0,
            ..CombinerConfig::new(self.ledgers.len() as i32, self.sources.len() as i32)
        };
        self.combiner = Combiner::new(Arc::clone(&self.plan), config);
        let combiner = &mut self.combiner;
        for (at, merger) in (0..).zip(&self.mergers[..self.ledgers.len()]) {
            (combiner.set_internal_state(at, merger.offset_ranges(), merger.watermark(), []))
                .unwrap();
        }
        for source in &self.sources {
            combiner.assign_source(*source, 0, 0, self.now_ms);
        }
        if let Some(tables) = &mut self.tables {
            let stored = self.ledgers.iter().flatten();
            let stored = stored.filter_map(|(at, it)| Some((*at, it.table?)));
            let extents = combiner.stored_tables(|_| 0, &Vec::from_iter(stored));
            let mut loader = TableLoader::new(Arc::clone(&self.plan));
            loader.seek(extents, self.mergers[0].watermark());
            topics.load(&mut loader);
            *tables = combiner.use_tables(loader);
        }
    }

    /// Looks ahead, and reads the tables. Returns the partitions of the streams.
    fn admit(&mut self, topics: &Topics, may_wait: bool) -> Vec<i32> {
        let (tables, streams): (Vec<i32>, Vec<i32>) =
            self.sources.iter().partition(|it| self.plan.is_table(**it));
        for &source in &streams {
            let next = self.combiner.next_offset(source).unwrap();
            let last = topics.batches(source, next).pop();
            let last = last.map(|batch| BatchRecords::open(&batch, 0).unwrap());
            let time = last.and_then(|it| self.combiner.last_time(source, &it, self.now_ms));
            self.combiner.look_ahead(source, topics.end(source), time);
        }
        for source in tables {
            let next = self.combiner.next_offset(source).unwrap();
            for batch in topics.batches(source, next) {
                self.combiner
                    .add_batch(source, &batch, self.now_ms)
                    .unwrap();
            }
            self.combiner.skip_to(source, topics.end(source)).unwrap();
            self.combiner.caught_up(source, self.now_ms).unwrap();
        }
        self.combiner.admit(may_wait, self.now_ms);
        streams
    }

    /// One round of the runtime.
    fn read(&mut self, topics: &Topics, is_remote: bool, may_wait: bool) {
        for source in self.admit(topics, may_wait) {
            if !(is_remote && self.add_pre_aggregate(topics, source)) {
                fold(&self.plan, &mut self.combiner, topics, source, self.now_ms);
            }
        }
    }

    fn add_pre_aggregate(&mut self, topics: &Topics, source: i32) -> bool {
        let start = self.combiner.pre_aggregate_start(&[source]);
        let sent = serde_json::to_string(&start).unwrap();
        let mut sent: PreAggregateStart = serde_json::from_str(&sent).unwrap();
        if let Some((extents, watermark)) = sent.tables() {
            self.worker.seek(extents, watermark);
            topics.load(&mut self.worker);
            self.worker.verify();
            sent.set_tables(self.worker.tables().clone());
        }
        let (mut pre_aggregator, mut bytes) =
            (PreAggregator::new(Arc::clone(&self.plan), sent), Vec::new());
        let read = pre_aggregator.read(source, |combiner| {
            fold(&self.plan, combiner, topics, source, self.now_ms);
            Ok(())
        });
        pre_aggregator.finish().encode(&mut bytes);
        let pre_aggregate = PreAggregate::decode(&bytes.into()).unwrap();
        read.is_ok()
            && (self
                .combiner
                .add_pre_aggregate(&start, pre_aggregate, self.now_ms))
            .unwrap()
    }

    /// Loses the batch of one internal partition, if there is such a one.
    fn flush(&mut self, lost: i32) {
        let due = self.mergers.iter().filter_map(Merger::next_due).min();
        self.combiner.note_awaited(0, due);
        let mut batches = VecDeque::new();
        for batch in self.combiner.flush(self.now_ms) {
            let at = batch.internal_partition;
            if at == lost {
                self.has_crashed = true;
                continue;
            }
            let offset_counts = self.combiner.flushed_offset_counts(at).unwrap().encode();
            for (source, source_counts) in OffsetCounts::decode(&offset_counts).unwrap().by_source {
                let ledger = &mut self.ledgers[at as usize];
                ledger.entry(source).or_default().add(&source_counts);
            }
            self.bytes += batch.records.iter().map(Bytes::len).sum::<usize>();
            batches.push_back((at, batch.records));
        }
        while let Some((at, records)) = batches.pop_front() {
            let merger = &mut self.mergers[at as usize];
            let values = Vec::from_iter(records.iter().map(|it| &it[..]));
            let offset = merger.next_offset();
            let mut outputs = merger.apply(offset, offset + 1, &values);
            loop {
                self.outputs.push(outputs.unwrap());
                let sent = merger.take_exchanged().into_iter();
                batches.extend(sent.map(|it| (it.internal_partition, it.records)));
                if merger.is_done() {
                    break;
                }
                outputs = merger.go_on();
            }
        }
    }

    fn results(&self) -> usize {
        self.outputs.iter().map(|it| it.results.len()).sum()
    }

    /// Reads everything, and returns the bytes that this has sent to merge.
    fn catch_up(&mut self, topics: &Topics, is_remote: bool) -> usize {
        let before = self.bytes;
        self.read(topics, is_remote, false);
        self.flush(-1);
        self.bytes - before
    }

    /// All that a user sees: the last result of each key, the side outputs and the counts.
    fn seen(&self) -> impl std::fmt::Debug + PartialEq + use<> {
        let (mut observed, mut lookups) = (Observed::default(), [0; 3]);
        for merger in &self.mergers {
            assert_eq!(merger.counters().rows_for_closed_windows, 0);
            assert_eq!(merger.counters().batches_refused, 0);
            if !self.has_crashed {
                let own = merger.observed();
                lookups[0] += own.lookups;
                lookups[1] += own.lookup_misses;
                lookups[2] += own.bad_values;
                merger.operator.add_observed(&mut observed);
            }
        }
        let results = self.outputs.iter().flat_map(|it| &it.results);
        let results = results.map(|it| (it.key.clone(), (it.value.clone(), it.timestamp)));
        let results = results.map(|(key, (value, time))| {
            let value = String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
            // The revisions of a table's rows depend on the flushes.
            let is_table = self.plan.writes_upserts();
            let parts = value
                .split(',')
                .filter(|it| !(is_table && it.contains("revision")));
            (key, (String::from_iter(parts), time * i64::from(!is_table)))
        });
        let late = self.outputs.iter().flat_map(|it| &it.late);
        let mut late = Vec::from_iter(late.map(|it| format!("{:?}", it.record)));
        late.sort();
        let dead = self.outputs.iter().flat_map(|it| &it.dead_letters);
        let mut dead = Vec::from_iter(dead.map(|it| format!("{:?}", it.letter)));
        dead.sort();
        let offset_counts = self.ledgers.iter().flat_map(BTreeMap::values);
        let offset_counts =
            offset_counts.map(|it| (it.sent, it.filtered, it.unreadable, it.disorder));
        let offset_counts = Vec::from_iter(offset_counts.filter(|it| it.0 + it.1 + it.2 > 0));
        observed.passages.retain(|_, _| !self.plan.writes_upserts());
        let counts = (lookups, observed.passages, offset_counts);
        (BTreeMap::from_iter(results), late, dead, counts)
    }
}

fn fold(plan: &Plan, combiner: &mut Combiner, topics: &Topics, source: i32, now_ms: i64) {
    let (input, _) = split_source(source);
    let batches = topics.batches(source, combiner.next_offset(source).unwrap());
    let Some(wanted) = plan.wanted_of(input) else {
        for batch in &batches {
            assert!(combiner.add_batch(source, batch, now_ms).unwrap().complete);
        }
        return;
    };
    let places = wanted.columns_of(&wanted).unwrap();
    let format = &plan.inputs()[input].0.format;
    let mut decoder = ColumnDecoder::new(format, Arc::new(wanted), &plan.schemas);
    for batches in batches.chunks(100) {
        let columns = decoder.decode(batches);
        assert!(columns.rest().is_empty());
        let added = combiner.add_columns(source, &columns, &places, now_ms);
        assert!(added.unwrap().complete);
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// The partition, how far the time is behind, and the fields `k` and `x`.
    Event(i32, i64, &'static str, &'static str),
    /// The table, the key, a time relative to the stream's, and the field `n` or a deletion.
    Version(usize, usize, i64, Option<i64>),
    /// True for a remote worker.
    Read(bool),
    /// The number of records that retention deletes, if the tables are cleaned.
    Restart(Option<usize>),
    /// A restart after the batch of this internal partition was lost.
    Crash(i32),
}

const KEYS: [&str; 4] = ["1", "2", "a", "a key that is longer than a cell"];

fn step() -> impl Strategy<Value = Step> {
    const K: &[&str] = &[
        "1",
        "1",
        "2",
        "'1'",
        "1.0",
        "'a'",
        "'a'",
        "'b'",
        "null",
        "[]",
        "1e45",
        "'a key that is longer than a cell'",
    ];
    const X: &[&str] = &["1", "1", "2", "2", "0", "2.50", "5", "null", "'x'"];
    let behind = prop_oneof![8 => 0..3i64, 1 => 0..20i64];
    let time = prop_oneof![3 => Just(-30i64), 1 => -40..10i64];
    prop_oneof![
        24 => (0..PARTITIONS, behind, select(K), select(X))
            .prop_map(|(partition, behind, k, x)| Step::Event(partition, behind, k, x)),
        8 => (0..2usize, 0..KEYS.len(), time, prop::option::weighted(0.8, 0..4i64))
            .prop_map(|(table, key, time, n)| Step::Version(table, key, time, n)),
        2 => any::<bool>().prop_map(Step::Read),
        1 => prop::option::of(select(&[0, 0, 0, 1][..])).prop_map(Step::Restart),
        1 => (0..12).prop_map(Step::Crash),
    ]
}

/// Whether versions have a time field, how far they are ahead with the resolution of their times,
/// and 0 if keys change partitions.
type Versions = (bool, (i64, i64), i32);

fn versions() -> impl Strategy<Value = Versions> {
    const CLOCKS: &[(i64, i64)] = &[(0, 1), (27, 1), (500, 1), (27, 16), (500, 64)];
    (any::<bool>(), select(CLOCKS), 0..4)
}

/// Takes both jobs through a history, and ends it.
fn run(rigs: &mut [Rig; 2], versions: Versions, steps: Vec<Step>) {
    let (has_times, (shift, resolution), moves_keys) = versions;
    let (plan, mut topics) = (Arc::clone(&rigs[0].plan), Topics::default());
    let (tables, streams): (Vec<usize>, Vec<usize>) =
        (0..plan.inputs().len()).partition(|input| plan.is_table(source_id(*input, 0)));
    for (now, step) in (100_i64..).zip(steps) {
        match step {
            Step::Event(partition, behind, k, x) => {
                let json = format!("{{'ts':{},'k':{k},'x':{x}}}", BASE_MS + now - behind);
                let key = [None, Some("p"), Some("q"), Some("r")][now as usize % 4];
                let input = streams[now as usize % streams.len()];
                topics.append(source_id(input, partition), now, key, Some(json));
            }
            Step::Version(table, key, time, n) => {
                let time = (now + time + shift) / resolution * resolution;
                let row = n.map(|n| {
                    let name = ["north", "a name that is longer than a cell"][n as usize % 2];
                    let id = ["1", "2", "'a'", "1"][(key + n as usize / 3) % 4];
                    let ts = serde_json::json!(has_times.then_some(BASE_MS + time));
                    format!("{{'id':{id},'n':{n},'name':'{name}','ts':{ts}}}")
                });
                let partition = if moves_keys == 0 { now as usize } else { key } % 2;
                let source = source_id(tables[table % tables.len()], partition as i32);
                topics.append(source, time, Some(KEYS[key]), row);
            }
            Step::Read(is_remote) => {
                rigs.iter_mut()
                    .for_each(|rig| _ = rig.catch_up(&topics, is_remote));
            }
            Step::Crash(lost) => {
                for rig in rigs.iter_mut() {
                    rig.read(&topics, false, false);
                    rig.flush(lost);
                    rig.restart(&topics);
                    rig.catch_up(&topics, false);
                }
                // Only one of the jobs may have had a batch for that partition.
                let has_crashed = rigs.iter().any(|rig| rig.has_crashed);
                rigs.iter_mut()
                    .for_each(|rig| rig.has_crashed = has_crashed);
            }
            Step::Restart(deleted) => {
                deleted.into_iter().for_each(|it| topics.clean(&plan, it));
                for rig in rigs.iter_mut() {
                    rig.read(&topics, false, false);
                    rig.restart(&topics);
                }
            }
        }
    }
    for input in streams {
        for partition in 0..PARTITIONS {
            let json = format!("{{'ts':{},'k':0,'x':1}}", BASE_MS + 9_000);
            topics.append(source_id(input, partition), 0, None, Some(json));
        }
    }
    rigs.iter_mut()
        .for_each(|rig| _ = rig.catch_up(&topics, false));
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn lookups_in_combine_give_the_outputs_of_those_in_merge(
        (query, parallelism) in (select(queries()), 1..4),
        versions in versions(),
        steps in prop::collection::vec(step(), 0..200),
    ) {
        let mut rigs = [true, false].map(|broadcasts| Rig::new(&query, broadcasts, parallelism));
        run(&mut rigs, versions, steps);
        prop_assert_eq!(rigs[0].seen(), rigs[1].seen());
    }
}

/// Two jobs of which the first does its lookups in combine, over a table with ten keys.
struct Pair {
    rigs: [Rig; 2],
    topics: Topics,
    time: i64,
}

impl Pair {
    fn new() -> Pair {
        let query = format!("{BY_KEY}window: {{ tumbling: 1s }}\n");
        Pair::of([true, false].map(|broadcasts| Rig::new(&query, broadcasts, 2)))
    }

    fn of(rigs: [Rig; 2]) -> Pair {
        let mut pair = Pair {
            rigs,
            topics: Topics::default(),
            time: 0,
        };
        (0..10).for_each(|key| pair.put(key, 0));
        pair
    }

    fn put(&mut self, key: i32, time: i64) {
        let row = format!(
            "{{'name':'n{}','n':{time},'ts':{}}}",
            key % 2,
            BASE_MS + time
        );
        let source = source_id(1, key % PARTITIONS);
        (self.topics).append(source, time, Some(&key.to_string()), Some(row));
    }

    fn send(&mut self, count: i64) {
        for time in self.time..self.time + count {
            let json = format!("{{'ts':{},'k':{},'x':1}}", BASE_MS + time, time % 11);
            (self.topics).append(time as i32 % PARTITIONS, time, None, Some(json));
        }
        self.time += count;
    }

    /// Sends 2,000 records. True if they take less than a tenth of the bytes of their events.
    fn saves_bytes(&mut self, is_remote: bool) -> bool {
        self.send(2_000);
        let [own, shuffled] = (self.rigs.each_mut()).map(|it| it.catch_up(&self.topics, is_remote));
        assert!(own <= shuffled + 200, "{own} bytes, and {shuffled} without");
        own * 10 < shuffled
    }

    fn restart(&mut self) {
        self.rigs.iter_mut().for_each(|it| it.restart(&self.topics));
        self.rigs[0].worker = TableLoader::new(Arc::clone(&self.rigs[0].plan));
    }

    fn check(&mut self, fallbacks: &[(usize, Fallback)]) {
        assert_eq!(self.rigs[0].tables.as_ref().unwrap().fallbacks(), fallbacks);
        for partition in 0..PARTITIONS {
            (self.topics).append(partition, 0, None, Some(format!("{{'ts':{NOW_MS}}}")));
        }
        (self.rigs.iter_mut()).for_each(|rig| _ = rig.catch_up(&self.topics, false));
        assert_eq!(self.rigs[0].seen(), self.rigs[1].seen());
    }
}

#[test]
fn explain_names_the_tables_that_combine_looks_up() {
    let is_shown = |query: &str| {
        let text = format!("{HEAD}{query}");
        let lines = explain(&parse(&text).unwrap(), &compile("out", &text).unwrap());
        lines.contains("looks up    t, in a copy")
    };
    assert!(is_shown(&format!("{BY_KEY}{WINDOWS}")));
    assert!(is_shown(&format!("{BY_KEY}window: {{ session: 1s }}")));
    assert!(is_shown(&format!("{BY_KEY}forget_after: 1h")));
    let (joined, _) = BY_KEY.split_once("group_by").unwrap();
    assert!(is_shown(&format!("{joined}select: [t.name]")));
    assert!(!is_shown(
        &BY_KEY.replace("t, on", "t, changelog: debezium, on")
    ));
}

#[test]
fn the_stream_is_not_copied_even_by_a_worker_or_after_compaction() {
    let mut pair = Pair::new();
    for is_remote in [false, true, false, true] {
        assert!(pair.saves_bytes(is_remote));
        (0..5).for_each(|key| pair.put(key, pair.time + 100));
        assert!(pair.saves_bytes(is_remote));
        pair.topics.clean(&pair.rigs[0].plan, 0);
        pair.restart();
    }
    pair.check(&[]);
}

#[test]
fn the_first_of_two_versions_with_one_timestamp_answers_earlier_lookups() {
    let mut rigs = [true, false].map(|it| Rig::new(&format!("{BY_KEY}{WINDOWS}"), it, 1));
    let version = |n| Step::Version(0, 0, 0, Some(n));
    let steps = vec![version(1), version(3), Step::Event(0, 0, "1", "1")];
    run(&mut rigs, (false, (500, 64), 1), steps);
    let [own, shuffled] = rigs.each_ref().map(|it| format!("{:?}", it.seen()));
    assert!(shuffled.contains(r#"s\":1"#), "{shuffled}");
    assert_eq!(own, shuffled);
}

#[test]
fn merge_takes_over_when_the_topic_has_lost_a_row() {
    let mut pair = Pair::new();
    assert!(pair.saves_bytes(false));
    pair.topics.clean(&pair.rigs[0].plan, 1);
    assert!(pair.saves_bytes(false), "the copy has the row");
    pair.restart();
    assert!(!pair.saves_bytes(false));
    pair.check(&[(1, Fallback::Incomplete)]);
}

#[test]
fn merge_takes_over_from_a_table_that_grows_but_not_from_one_that_changes() {
    let mut pair = Pair::new();
    for _ in 0..15 {
        (0..30).for_each(|at| pair.put(at % 10, pair.time + i64::from(at)));
        pair.saves_bytes(false);
    }
    assert!(pair.saves_bytes(false));
    (10..400).for_each(|key| pair.put(key, pair.time));
    pair.saves_bytes(false);
    pair.restart();
    assert!(!pair.saves_bytes(false));
    pair.check(&[(1, Fallback::TooLarge)]);
}

#[test]
fn live_records_wait_in_their_topic_but_delay_no_window() {
    let mut pair = Pair::new();
    for round in 0..700 {
        pair.send(3);
        for rig in &mut pair.rigs {
            rig.now_ms += 20;
            rig.read(&pair.topics, false, true);
            if round % 100 == 0 || (0..10).contains(&((rig.combiner.watermark() + 1) % 1_000)) {
                rig.flush(-1);
            }
        }
        let [own, shuffled] = pair.rigs.each_ref().map(Rig::results);
        assert_eq!(own, shuffled, "round {round}");
    }
    let [own, shuffled] = pair.rigs.each_ref().map(|it| it.bytes);
    assert!(own * 5 < shuffled, "{own} bytes, and {shuffled} without");
    let rig = &mut pair.rigs[0];
    let is_read = |rig: &Rig| rig.combiner.next_offset(0) == Some(pair.topics.end(0));
    assert!(!is_read(rig));
    rig.now_ms += 200;
    rig.read(&pair.topics, false, true);
    assert!(is_read(rig), "the stream has paused");
    pair.check(&[]);
}
