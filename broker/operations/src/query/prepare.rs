//! Plans a statement over the topics as they are now, and finds the offsets to read.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_batch::adhoc::{
    AdHoc, Environment, FILE, ONE_ROW_TOPIC, PartitionScan, Settings, Watermarks,
};
use streamgauge_catalog::changelog::{Changelog, topic_of_appended_revisions};
use streamgauge_catalog::check::SourceTopic;
use streamgauge_client::{StartOffset, TopicPartition};
use streamgauge_common::diagnostic::{Diagnostic, did_you_mean};
use streamgauge_diagnostics::Warning;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::error::ErrorCode;

use super::QueryOptions;
use super::binding::bound;
use super::detect::Detected;
use super::lookup::{Lookup, Records};
use super::records::RecordTable;
use super::session::{Logs, Session, Traits};
use crate::ask;
use crate::error::{OperationError, blocking};
use crate::sources::Sources;

/// How far out of order the records of a saved or a following query may be.
pub(super) const MAX_OUT_OF_ORDERNESS: &str = "5s";
/// Minimum number of offsets to sample per partition, since some offsets may hold no record.
const SAMPLED_OFFSETS_MIN: i64 = 10;

pub(super) struct Prepared {
    pub statement: AdHoc,
    pub declaration: Declaration,
    pub settings: Settings,
    traits: BTreeMap<String, Traits>,
    /// True if the declaration has [`MAX_OUT_OF_ORDERNESS`].
    pub waits: bool,
    /// The formats that were detected, in the order of the sources.
    pub detected: Vec<Detected>,
    /// The topic partitions that the query scans, keyed by [`source_id`].
    pub partitions: BTreeMap<i32, TopicPartition>,
    /// The records from a key lookup, if the query reads them instead of scanning its only topic.
    pub looked_up: Option<Records>,
    pub records: Option<RecordTable>,
    pub warnings: Vec<Warning>,
}

impl Prepared {
    /// Plans a statement and its scans. A query whose watermarks advance gets
    /// [`MAX_OUT_OF_ORDERNESS`] if it can have late records.
    pub async fn new(
        session: &mut Session,
        sql: &str,
        options: &QueryOptions,
    ) -> Result<(Prepared, Plan, Vec<PartitionScan>), OperationError> {
        let text = sql.to_owned();
        let environment = match options.watermarks {
            Watermarks::Held => Environment::bounded(now_ms()),
            Watermarks::Following => Environment::following(),
            Watermarks::OfJob => Environment::job(),
        };
        let environment = environment
            .in_time_zone(&session.time_zone)
            .map_err(OperationError::Refused)?;
        let parse = move || {
            AdHoc::parse_in(&text, &environment).map_err(|it| OperationError::Invalid(vec![it]))
        };
        let statement = blocking(parse).await?;
        if let Some(table) = &options.records {
            return Box::pin(Prepared::of_records(session, statement, table, options)).await;
        }
        let mut settings = Settings {
            job: options.job.clone(),
            job_sources: options.job_sources.clone(),
            ..Settings::default()
        };
        let local = session.tables.keys().map(String::as_str);
        let mut sources = Sources::plain(local.chain([ONE_ROW_TOPIC]));
        let (mut lookup, may_look_up) = (Lookup::default(), Lookup::may_serve(&statement, options));
        // Try the key lookup before binding, since sampling the topic would cost far more.
        if may_look_up
            && statement.topics_to_sample().len() == 1
            && let Ok(unbound) = declare(&statement, &settings).await
        {
            sources = sources.with_query(session.client(), &unbound).await;
            Box::pin(lookup.update(session, &sources, &unbound)).await;
        }
        let mut statement = match lookup.bind(&statement).await {
            Some(statement) => statement,
            None => bound(session, statement, options).await?,
        };
        let declaration = declare(&statement, &settings).await?;
        let sources = sources.with_query(session.client(), &declaration).await;
        if may_look_up {
            Box::pin(lookup.update(session, &sources, &declaration)).await;
        }
        let (mut logs, mut detected) = (BTreeMap::<String, Logs>::new(), Vec::new());
        let mut traits = BTreeMap::new();
        let bound = sources.bound(&declaration)?;
        for topic in Vec::from_iter(bound.sources().map(|it| it.topic.clone())) {
            if logs.contains_key(&topic) || bound.is_topic_pattern(&topic) || topic == ONE_ROW_TOPIC
            {
                continue;
            }
            if let Some(records) = &lookup.records {
                let found = records.logs();
                if !records.is_json {
                    detected.push(session.detect(&topic, &found).await?);
                }
                logs.insert(topic, found);
                continue;
            }
            let found = match session.logs(&topic).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    return Err(missing(session, sql, &topic).await);
                }
                found => found?,
            };
            let is_local = session.tables.contains_key(&topic);
            if !is_local {
                traits.insert(topic.clone(), session.check_configs(&topic).await?);
            }
            match &options.format {
                _ if is_local && statement.is_script() => {}
                Some(_) if is_local => settings.formats.push((topic.clone(), "json".to_owned())),
                Some(_) if statement.is_script() => {
                    let reason = "a script declares its formats itself, in CREATE TABLE";
                    return Err(OperationError::Refused(reason.to_owned()));
                }
                None if statement.is_script() => {}
                Some(format) => settings.formats.push((topic.clone(), format.clone())),
                None => detected.push(session.detect(&topic, &found).await?),
            }
            logs.insert(topic, found);
        }
        // Plan the query over JSON, which accepts any field name, to find the fields that it reads.
        if detected.iter().any(|it| it.detection.format != "json")
            && let Ok(plan) = sources.plan(&declaration)
        {
            for it in &mut detected {
                it.simpler = it.detection.simpler_format(&it.topic, &plan, &statement);
            }
        }
        for it in &detected {
            settings
                .formats
                .push((it.topic.clone(), it.format().to_owned()));
            if it.has_key_schema && sql.contains("_key") {
                settings.decoded_keys.push(it.topic.clone());
            }
            if it.detection.is_list {
                statement.unnest(&it.topic);
            }
        }
        let has_lists = detected.iter().any(|it| it.detection.is_list);
        if !has_lists && settings.formats.iter().all(|(_, format)| format == "json") {
            settings.formats.clear();
        }
        let mut declaration = declare(&statement, &settings).await?;
        let mut plan = sources.plan(&declaration)?;
        let taken_apart = detected.iter().filter(|it| it.simpler.is_none());
        let mut doubtful = taken_apart.filter(|it| it.detection.is_ambiguous);
        if let Some(it) = doubtful.find(|_| !plan.writes_records()) {
            return Err(OperationError::Refused(format!(
                "the lines of topic '{}' can be read in two ways. {} To read them as they are, add \
                 --format '{}'",
                it.topic,
                it.detection.remarks.join(" "),
                it.format()
            )));
        }
        // A rollup gets no out-of-orderness bound, which would stop it following source revisions.
        let is_derived = |topic: &String| matches!(sources.find(topic), SourceTopic::Derived(_));
        let is_rollup = plan.latest.is_some() && logs.keys().all(is_derived);
        let may_wait = options.watermarks != Watermarks::Held;
        let waits = may_wait && !is_rollup && !statement.is_script() && plan.waits_for_event_time();
        if waits {
            settings.max_out_of_orderness = Some(MAX_OUT_OF_ORDERNESS);
            declaration = declare(&statement, &settings).await?;
            plan = sources.plan(&declaration)?;
        }
        check_revisions(&sources, &plan)?;
        let failure = lookup.error.as_ref().map(|error| {
            let text = format!("the lookup by key failed, so the query scans its topic: {error}");
            Warning::of_declaration(text)
        });
        let mut prepared = Prepared {
            warnings: warnings(&sources, &plan, &declaration, options),
            statement,
            declaration,
            waits,
            settings,
            traits,
            detected,
            partitions: BTreeMap::new(),
            looked_up: lookup.into_records(&plan),
            records: None,
        };
        prepared.warnings.extend(failure);
        for topic in logs
            .keys()
            .filter(|it| matches!(sources.find(it), SourceTopic::Derived(_)))
        {
            let warning = match &prepared.looked_up {
                Some(records) => (records.incomplete.warning(topic)).map(Warning::of_declaration),
                None => incomplete(session, topic, options).await,
            };
            prepared.warnings.extend(warning);
        }
        let scans = prepared.scans(session, &plan, &logs, options).await?;
        Ok((prepared, plan, scans))
    }

    async fn of_records(
        session: &mut Session,
        statement: AdHoc,
        table: &RecordTable,
        options: &QueryOptions,
    ) -> Result<(Prepared, Plan, Vec<PartitionScan>), OperationError> {
        let settings = Settings::default();
        let declaration = declare(&statement, &settings).await?;
        let plan = Sources::plain([RecordTable::NAME].into_iter()).plan(&declaration)?;
        let mut logs = session.logs_of(&table.topic, &table.partitions).await?;
        for (_, offsets) in &mut logs {
            offsets.start = table.first_offset.clamp(offsets.start, offsets.end);
        }
        let logs = BTreeMap::from([(RecordTable::NAME.to_owned(), logs)]);
        let traits = Traits {
            has_bounds: table.may_skip,
            has_append_times: false,
        };
        let mut prepared = Prepared {
            statement,
            declaration,
            settings,
            traits: BTreeMap::from([(table.topic.clone(), traits)]),
            waits: false,
            detected: Vec::new(),
            partitions: BTreeMap::new(),
            looked_up: None,
            records: Some(table.clone()),
            warnings: Vec::new(),
        };
        let scans = prepared.scans(session, &plan, &logs, options).await?;
        Ok((prepared, plan, scans))
    }

    async fn scans(
        &mut self,
        session: &mut Session,
        plan: &Plan,
        logs: &BTreeMap<String, Logs>,
        options: &QueryOptions,
    ) -> Result<Vec<PartitionScan>, OperationError> {
        let (bounds, mut scans) = (self.statement.bounds(plan), Vec::new());
        for (input, (source, time)) in plan.inputs().into_iter().enumerate() {
            let logs = logs.get(&*source.topic).map_or(&[][..], Vec::as_slice);
            // Ignore the query's period for a table, which needs all its rows regardless of age.
            let period = match time {
                Some(_) => options.from_ms.unwrap_or(i64::MIN)..options.to_ms.unwrap_or(i64::MAX),
                None => i64::MIN..i64::MAX,
            };
            let first_ms = period.start.max(*bounds.times.start());
            let filled = logs
                .iter()
                .filter(|(_, offsets)| !offsets.is_empty())
                .count()
                .max(1);
            let newest = options
                .newest
                .map(|it| (it / filled as i64).max(SAMPLED_OFFSETS_MIN));
            for (partition, offsets) in logs {
                let end = offsets.end.min(bounds.offsets.end().saturating_add(1));
                let mut start = offsets.start.max(*bounds.offsets.start());
                if !bounds.has_partition(partition.partition) {
                    continue;
                }
                if first_ms > 0 && start < end && !session.tables.contains_key(&partition.topic) {
                    let first = StartOffset::Time(first_ms);
                    start = start.max(session.consumer.offset_of(partition, first).await?);
                }
                start = start.max(newest.map_or(0, |count| end.saturating_sub(count)));
                let source = source_id(input, partition.partition);
                self.partitions.insert(source, partition.clone());
                let start = start.min(offsets.end);
                scans.push(PartitionScan {
                    source,
                    offsets: start..end.max(start),
                    period: period.clone(),
                    last_ms: *bounds.times.end(),
                });
            }
        }
        Ok(scans)
    }

    pub fn traits_of(&self, partition: &TopicPartition) -> Traits {
        self.traits
            .get(&partition.topic)
            .copied()
            .unwrap_or_default()
    }

    pub fn partition_of(&self, source: i32) -> Result<&TopicPartition, OperationError> {
        let unknown = || OperationError::Refused(format!("the query has no source {source}"));
        self.partitions.get(&source).ok_or_else(unknown)
    }
}

async fn declare(statement: &AdHoc, settings: &Settings) -> Result<Declaration, OperationError> {
    let (statement, settings) = (statement.clone(), settings.clone());
    blocking(move || {
        statement
            .declaration(&settings)
            .map_err(OperationError::Invalid)
    })
    .await
}

/// The warning for a derived topic that has incomplete results in the query's period.
async fn incomplete(session: &mut Session, topic: &str, options: &QueryOptions) -> Option<Warning> {
    let target = format!("/api/topics/{}/incomplete", ask::encoded(topic));
    let answer = ask::call_with(session.client(), "GET", &target, None)
        .await
        .ok()?;
    let windows: Incomplete = ask::parse(&answer).ok()?;
    let windows = windows.within(
        options.from_ms.unwrap_or(i64::MIN),
        options.to_ms.unwrap_or(i64::MAX),
    );
    windows.warning(topic).map(Warning::of_declaration)
}

/// Rejects a query that would treat each revision of a result as a new row, as for a job.
fn check_revisions(sources: &Sources, plan: &Plan) -> Result<(), OperationError> {
    let find = |topic: &str| sources.find(topic);
    let Some(topic) = topic_of_appended_revisions(plan, &find).filter(|_| plan.latest.is_none())
    else {
        return Ok(());
    };
    let remedy = match Changelog::of(topic, &find).is_some_and(|it| it.is_keyed_by_group) {
        true => "declare it with key: window",
        false => "query the source records",
    };
    Err(OperationError::Refused(format!(
        "the results in topic '{topic}' can be revised, and this query would take each revision as \
         a row; help: {remedy}, or if that is meant, declare the table with 'changelog.mode' = \
         'append'"
    )))
}

/// Returns the warnings that follow from the plan alone, without reading records.
fn warnings(
    sources: &Sources,
    plan: &Plan,
    declaration: &Declaration,
    options: &QueryOptions,
) -> Vec<Warning> {
    let mut texts = Vec::from_iter(declaration.warnings.iter().map(|it| it.reason.clone()));
    for (source, time) in plan.inputs() {
        let topic = &*source.topic;
        let is_stream = time.is_some() && plan.latest.is_none() && !plan.reads_as_changelog(topic);
        if is_stream && sources.find(topic) == SourceTopic::Compacted {
            texts.push(format!(
                "topic '{topic}' is compacted: earlier values of a key count until compaction \
                 removes them"
            ));
        }
    }
    let streams = plan.inputs().into_iter().filter(|(_, time)| time.is_some());
    let mut streams = BTreeSet::from_iter(streams.map(|(source, _)| &*source.topic));
    streams.remove(ONE_ROW_TOPIC);
    if streams.len() > 1 && options.from_ms.or(options.to_ms).is_some() {
        texts.push(format!(
            "the time range limits each of the topics {}, so a join finds no rows that were \
             written outside it; help: to limit one topic only, use WHERE on its time",
            Vec::from_iter(streams).join(", ")
        ));
    }
    texts.extend(plan.lookup_warning());
    texts.dedup();
    texts.into_iter().map(Warning::of_declaration).collect()
}

/// Builds the error for a missing topic, located at its name after FROM or JOIN.
pub(super) async fn missing(session: &mut Session, sql: &str, topic: &str) -> OperationError {
    let topics = session.client().list_topics().await.unwrap_or_default();
    let before = sql
        .match_indices(topic)
        .filter_map(|(at, _)| sql.get(..at))
        .find(|before| {
            let word = before
                .trim_end_matches(['`', '"'])
                .split_whitespace()
                .next_back();
            word.is_some_and(|word| {
                ["FROM", "JOIN"]
                    .iter()
                    .any(|it| word.eq_ignore_ascii_case(it))
            })
        });
    let mut lines = before.unwrap_or_default().split('\n');
    OperationError::Invalid(vec![Diagnostic {
        file: FILE.to_owned(),
        line: lines.clone().count(),
        column: lines.next_back().map_or(0, |line| line.chars().count()) + 1,
        field: String::new(),
        reason: format!("topic '{topic}' does not exist"),
        suggestion: did_you_mean(topic, topics.iter().map(|it| it.name.as_str())).or_else(|| {
            let is_file = [".csv", ".json", ".jsonl", ".log", ".parquet"]
                .iter()
                .any(|it| topic.ends_with(it));
            is_file.then(|| format!("to query a file, write its path in single quotes: '{topic}'"))
        }),
    }])
}
