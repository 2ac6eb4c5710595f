//! Compiles the scans of a logical plan into the inputs of a tree.

use std::ptr::from_ref;

use streamgauge_common::regexp::RegexBudget;
use streamgauge_formats::decode::change::KeyDecoder;
use streamgauge_formats::decode::naming::{Metadata, Naming, Origin};
use streamgauge_formats::decode::rows::Rows;
use streamgauge_formats::decode::{Decoder, PathStep, Projection};
use streamgauge_formats::format::{Format, LineFormat};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::event_time::{EventTime, TimeSource};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::{self, ChangelogMode, Relation, Scalar};

use super::changes::ChangeEvents;
use super::compile::{Compiler, Need, Stream, Wanted};
use super::scan::{Changes, DELETED};
use super::{Edge, Kind, Lateness, Output, Scan};
use crate::events::{Input, is_in_key};

impl Compiler<'_> {
    pub fn can_filter_records(&self, scan: &Relation, condition: &Scalar) -> bool {
        // Do not filter change events early: a later one may need the values of a failing row.
        let has_events = scan.scans().any(|it| it.changelog.dialect().is_some());
        self.tree.has_legacy_planner
            || (self.needs_rows(scan, condition)).is_none_or(|needs| !needs && !has_events)
    }

    /// True if the condition reads a column that exists only once a record has become a row: the
    /// event time or a key field. `None` if the condition does not compile.
    pub fn needs_rows(&self, scan: &Relation, condition: &Scalar) -> Option<bool> {
        let mut slots = self.slots_over(scan);
        let has_key_fields = scan.scans().any(|it| self.has_key_fields(it));
        let is_of_row = |(_, origin): &Wanted| match origin {
            Origin::Path(path) => has_key_fields && is_in_key(path, true),
            other => *other == Origin::EventTime,
        };
        condition.compile(&mut slots.0).ok()?;
        Some(slots.wanted().iter().any(is_of_row))
    }

    /// True if a path such as `_key.id` names a field of the record's key.
    pub fn has_key_fields(&self, scan: &logical::Scan) -> bool {
        scan.sources.iter().any(|it| it.key_format.is_some()) || self.detects_key_fields(scan)
    }

    fn detects_key_fields(&self, scan: &logical::Scan) -> bool {
        self.state_format.has_level_35_defaults()
            && !self.tree.has_legacy_planner
            && scan.key_format.is_none()
            && !scan.schema.is_closed
    }

    pub fn scan(
        &mut self,
        relation: &Relation,
        scan: &logical::Scan,
        filter: Option<&Scalar>,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let is_changelog = scan.changelog != ChangelogMode::Append;
        let mut slots = self.slots_over(relation);
        let may_split =
            |it: &Source| !it.unnest.is_empty() || Rows::of_format(&it.format).may_split();
        let has_elements = self.declaration.revises_rows() && scan.sources.iter().any(may_split);
        let outputs = wanted.iter().map(|column| match column.1 {
            Origin::RowKey if is_changelog => Output::Added(0),
            Origin::RowKey => {
                let mut own = |column| slots.column((0, Origin::Own(column)));
                let topic = scan
                    .has_several_topics()
                    .then(|| ("topic", own(Metadata::Topic)));
                let place = [
                    ("partition", own(Metadata::Partition)),
                    ("offset", Output::Offset),
                ];
                let element = has_elements.then(|| ("element", slots.column(column.clone())));
                Output::object(Vec::from_iter(
                    topic.into_iter().chain(place).chain(element),
                ))
            }
            _ => slots.column(column.clone()),
        });
        let outputs: Vec<Output> = outputs.collect();
        let needs_key = wanted.iter().any(|column| column.1 == Origin::RowKey);
        if needs_key && !has_elements && scan.sources.iter().any(|source| !source.unnest.is_empty())
        {
            let reason = "the query revises single rows, but the rows of from.unnest share the key \
                          of their record; help: write CROSS JOIN UNNEST(…) in SQL instead";
            self.refuse(&relation.place, "from.unnest", reason);
        }
        let adds_key = is_changelog && needs_key;
        let time_column = need
            .has_nullable_time
            .then(|| self.time_column(relation))
            .flatten();
        let nullable_time = slots
            .wanted()
            .iter()
            .position(|it| Some(it) == time_column.as_ref());
        let mut all = Stream::default();
        let discovered = scan
            .discovered
            .iter()
            .map(|(at, source)| (Some(*at), source));
        for (discovered, source) in scan.sources.iter().map(|it| (None, it)).chain(discovered) {
            let mut projection = Projection::with_naming(Naming {
                compilation: self.compilation.clone(),
                time_fields: slots.0.naming.time_fields.clone(),
                has_legacy_planner: self.tree.has_legacy_planner,
                has_key_fields: self.detects_key_fields(scan),
                has_infinities: !self.tree.has_legacy_planner
                    && (scan.changelog.dialect().is_some() || source.format == Format::ConnectJson),
                ..Naming::of_table(Some(&relation.name), &scan.schema)
            });
            let filter = filter.and_then(|it| self.condition(it, &mut projection));
            // Unless the format fixes its fields, read `absent_fields` to detect records with them.
            let has_fixed_fields = match source.format {
                Format::Lines(lines) => !matches!(
                    lines,
                    LineFormat::Logfmt | LineFormat::Influx | LineFormat::Otlp
                ),
                Format::Csv(_) | Format::Regex(_) | Format::Plain(_) => true,
                _ => false,
            };
            for name in scan.absent_fields.iter().filter(|_| !has_fixed_fields) {
                projection.slot(&[PathStep::Field(name.clone())]);
            }
            let later_filter = need.later_filter.as_ref();
            let later_filter = later_filter.and_then(|it| it.compile(&mut projection).ok());
            let partials = (need.partials.as_ref()).map(|it| self.partials(it, &mut projection));
            // The job's time field applies only to streams, not to a lookup's table.
            let time = match need.is_table && scan.time.is_none() {
                true => TimeSource::default(),
                false => self.time_of(scan),
            };
            for input in &mut projection.naming.inputs {
                input.name = self
                    .time_alias(relation, scan)
                    .unwrap_or_default()
                    .to_owned();
            }
            let is_joined = self.tree.is_flat && !self.tree.inputs.is_empty();
            let field = match is_joined && scan.time.is_some() {
                true => "join.time.field",
                false => "time.field",
            };
            let event_time = EventTime::compile(&time, &mut projection);
            let mut event_time = self.take(&time.place(), field, event_time);
            // The upstream job holds back the watermark until its results are final.
            let ends_with_window = scan.has_results
                && !need.is_table
                && (scan.has_rows || event_time.as_ref().is_some_and(EventTime::is_end_of_result));
            let (changes, format) = self.changes(scan, source, &projection, &need, later_filter);
            let of_rows = Source {
                format,
                ..source.clone()
            };
            let stream_time = need.stream_time.as_ref().filter(|_| scan.time.is_none());
            let lacks_time = stream_time.is_some_and(|time| {
                let (time, lacks_time) = time.of_table(&of_rows, &mut projection);
                event_time = Some(time);
                lacks_time
            });
            let path = [PathStep::Field(DELETED.to_owned())];
            let is_wanted = |(_, it): &Wanted| matches!(it, Origin::Path(own) if *own == path);
            let may_be_flattened = self.state_format.has_level_35_defaults()
                && scan.changelog == ChangelogMode::Upsert
                && !self.is_derived(source)
                && !has_fixed_fields
                && !projection.reads_member(DELETED)
                && !slots.wanted().iter().any(is_wanted);
            let deleted_slot = may_be_flattened.then(|| projection.slot(&path));
            let origins = slots.wanted().into_iter().map(|(_, origin)| origin);
            let mut input = Input::of_columns(
                &of_rows,
                event_time.unwrap_or(EventTime::Record),
                origins,
                need.is_table,
                projection,
                self.schemas,
            );
            input.source.format = source.format.clone();
            let decodes_key = need.decodes_key || self.decoded_keys.contains(&from_ref(scan));
            if decodes_key && scan.key_format.is_none() {
                input.rows.decode_keys(source, self.schemas);
            }
            (input.has_own_time, input.lacks_time) = (stream_time.is_none(), lacks_time);
            if let Err(reason) = input.decoder.check_fields() {
                let field = if is_joined {
                    "join.format"
                } else {
                    "from.format"
                };
                self.refuse(&relation.place, field, reason);
            }
            let mut rows = Stream {
                scans: vec![self.tree.scans.len()],
                ..Stream::default()
            };
            let is_waited_for = !is_changelog && !need.is_table;
            let is_key = |(_, it): &Wanted| *it == Origin::Own(Metadata::Key);
            let has_optional_keys = need.is_table
                && !self.tree.has_legacy_planner
                && scan.primary_key.is_empty()
                && !needs_key
                && input.rows.key.is_none()
                && !slots.wanted().iter().any(is_key);
            self.tree.inputs.push(input);
            self.tree.scans.push(Scan {
                filter,
                ends_at_null: !self.tree.has_legacy_planner,
                partials,
                changes,
                keys: (self.decodes_keys(scan, source))
                    .then(|| KeyDecoder::new(source, self.schemas))
                    .flatten(),
                adds_key,
                has_optional_keys,
                has_timestamp_in_key: scan.has_results
                    && !need.is_table
                    && self.declaration.bindings.windows.contains(&source.topic),
                nullable_time,
                ends_with_window,
                waits: ends_with_window || need.waits && is_waited_for,
                lateness: match ends_with_window {
                    // Behind the watermark, the result that a record revises may have been dropped.
                    true => Some(Lateness::After(0)),
                    false => need.lateness.clone().filter(|_| is_waited_for),
                },
                view: None,
                has_join_key: false,
                has_table_watermark: need.awaits_versions && scan.watermark_column.is_some(),
                has_optional_time: scan.has_optional_time,
                outer_names: scan.outer_names.clone(),
                absent_fields: scan.absent_fields.clone(),
                deleted_slot,
                order_error: scan.order_error().filter(|_| !self.tree.has_legacy_planner),
                parent: Edge::default(),
                discovered,
            });
            if is_changelog {
                rows = self.add(Kind::Latest { ends_with_window }, Vec::new(), rows);
            }
            all.extend(rows);
        }
        self.calc(all, &slots, usize::from(adds_key), outputs)
    }

    /// Returns how the scan interprets records as changes, and the format of their rows.
    fn changes(
        &mut self,
        scan: &logical::Scan,
        source: &Source,
        projection: &Projection,
        need: &Need,
        later_filter: Option<Expression>,
    ) -> (Changes, Format) {
        let Some(dialect) = scan.changelog.dialect() else {
            let format = source.key_format.as_ref().unwrap_or(&source.format);
            let has_schema = matches!(
                format,
                Format::ConnectJson | Format::Avro | Format::Protobuf | Format::JsonSchema
            );
            // A lookup's table needs no ordered upserts: it orders its versions by time.
            let is_ordered = (has_schema || self.state_format.has_level_35_defaults())
                && !need.is_table
                && self.decodes_keys(scan, source);
            let changes = match scan.changelog {
                ChangelogMode::Append => Changes::None,
                _ if is_ordered => Changes::OrderedUpserts,
                _ => Changes::Upserts,
            };
            return (changes, source.format.clone());
        };
        let envelope = Decoder::new(&source.format, projection.of_same_planner(), self.schemas);
        let primary_key = scan.primary_key.clone();
        if self.tree.has_legacy_planner {
            let envelope = Box::new(envelope);
            let changes = Changes::LegacyDebezium {
                envelope,
                primary_key,
            };
            return (changes, Format::Json);
        }
        let included = scan.included.each_ref().map(|pattern| {
            let pattern = pattern.as_ref()?;
            let whole = RegexBudget::for_declaration().compile(&format!("^(?:{})$", pattern.text));
            whole.map_err(|why| self.refuse(pattern, "sql", why)).ok()
        });
        let types = scan.schema.types.iter().filter(|it| it.1.converts());
        let events = ChangeEvents {
            dialect,
            envelope,
            primary_key,
            typed: types.map(|(name, _)| name.clone()).collect(),
            included,
            later_filter,
        };
        (Changes::Events(Box::new(events)), Format::Json)
    }

    fn is_derived(&self, source: &Source) -> bool {
        let (bindings, topic) = (&self.declaration.bindings, &source.topic);
        bindings.tables.contains(topic) && !bindings.compacted.contains(topic)
            || bindings.results.contains(topic)
    }

    /// True if the scan needs [`Scan::keys`]. Another job's results do not, because each of their
    /// keys has only one encoding.
    fn decodes_keys(&self, scan: &logical::Scan, source: &Source) -> bool {
        let is_raw = scan.key_format.as_deref() == Some("raw");
        !self.tree.has_legacy_planner
            && (scan.changelog.dialect().is_some()
                || scan.changelog == ChangelogMode::Upsert && !self.is_derived(source) && !is_raw)
    }

    /// The alias that may qualify the name of a scan's time field.
    pub fn time_alias<'r>(
        &'r self,
        relation: &'r Relation,
        scan: &'r logical::Scan,
    ) -> Option<&'r str> {
        match (self.tree.is_flat, &scan.time) {
            (false, _) => Some(&relation.name),
            (true, Some(_)) => scan.sources.first()?.alias.as_deref(),
            (true, None) => self.declaration.from.alias.as_deref(),
        }
    }

    pub fn time_of(&self, scan: &logical::Scan) -> TimeSource {
        scan.time_in(self.declaration)
    }
}
