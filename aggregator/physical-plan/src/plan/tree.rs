//! Compiles the logical plan of a declaration to a [`Plan`] with an operator tree.

use std::borrow::Cow;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::emission::Emission;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::testing;
use streamgauge_formats::decode::{Projection, Schemas};
use streamgauge_logical_plan::declaration::{Declaration, NEVER_MS};
use streamgauge_logical_plan::logical::{Firing, LogicalPlan, Operator, Relation};

use super::counters::order_ends_by_period;
use super::joins::check_joins;
use super::{Plan, formats, pacing_line};
use crate::tree::{Scan, Tree};

/// A safety margin added to the retention of rows whose TTL has expired.
const RETENTION_MARGIN_MS: i64 = 60_000;

impl Plan {
    /// Compiles and optimises a query. Errors and the result schema come from the query as written.
    pub fn of_query(
        declaration: &Declaration,
        logical: &LogicalPlan,
    ) -> Result<Plan, Vec<Diagnostic>> {
        let (mut written, mut logical) =
            (Plan::of_tree(declaration, logical)?, Cow::Borrowed(logical));
        if declaration.has_legacy_planner() {
            return Ok(written);
        }
        if declaration.state_format.has_level_35_defaults() {
            if written.has_untimed_ends() {
                order_ends_by_period(&mut logical.to_mut().root);
                written = Plan::of_tree(declaration, &logical)?;
            }
            if written.lacks_time_of_readings() {
                let reason = "time_weighted_avg and locf need the time of each reading; help: \
                              declare time: { field: t } for a field t, or time: record for the \
                              Kafka timestamp";
                let place = &logical.root.place;
                return Err(vec![declaration.diagnostic(place, "time", reason)]);
            }
            if written.divides_counters_by_period() {
                let reason = "increase, time_weighted_avg and their like would miss the steps \
                              between these periods; help: group by a window, as in \
                              TUMBLE(t, INTERVAL '1' HOUR)";
                let place = &logical.root.place;
                return Err(vec![declaration.diagnostic(place, "sql", reason)]);
            }
        }
        let time_field = declaration.time_source().field;
        let optimized = logical
            .optimized(time_field.as_ref(), declaration.state_format)
            .and_then(|logical| {
                // This may fail: an inlined expression can be too deep, or reveal a wrong type.
                let rewritten = Plan::of_tree(declaration, &logical);
                if testing::is_enabled() {
                    check_errors(declaration, rewritten.as_ref().err());
                }
                rewritten.ok()
            });
        Ok(match optimized {
            Some(optimized) => Plan {
                avro: written.avro,
                ..optimized
            },
            None => written,
        })
    }

    pub fn of_tree(
        declaration: &Declaration,
        logical: &LogicalPlan,
    ) -> Result<Plan, Vec<Diagnostic>> {
        let topics = declaration.sources().map(|source| source.topic.as_str());
        let schemas = Schemas::default().for_topics(topics);
        let mut diagnostics = Vec::new();
        let compilation = declaration.compilation();
        let is_flat = declaration.tree.is_none();
        let of_joins = is_flat.then(|| check_joins(declaration, &compilation, &mut diagnostics));
        let (tree, aggregation) = match Tree::compile(declaration, logical, &schemas, &compilation)
        {
            Ok(compiled) if diagnostics.is_empty() => compiled,
            Ok(_) => return Err(diagnostics),
            Err(mut others) => {
                // Drop duplicates: `check_joins` has reported these errors for the flat fields.
                others.retain(|other| !is_flat || other.field != "join.on");
                return Err([diagnostics, others].concat());
            }
        };
        let texts = aggregation.as_ref().map(|it| it.aggregate_texts.clone());
        let mut plan = Plan::new(declaration, aggregation, Projection::default(), schemas)?;
        let is_lone = tree.is_lone_aggregate();
        if let (true, [input], [scan]) = (is_lone, &tree.inputs[..], &tree.scans[..]) {
            (plan.decoder, plan.predicate) = (input.decoder.clone(), scan.filter.clone());
        }
        let goes_by_time = |it: &AggregateFunction| it.needs_position() || it.is_counter();
        plan.uses_time = !(plan.is_table && is_lone)
            || declaration.forget_after_ms.is_some()
            || plan.functions.iter().any(goes_by_time);
        if plan.is_table && (is_lone || is_flat) {
            // Accept future event times: a table has no window that they could close early.
            plan.max_ahead_ms = NEVER_MS;
            if plan.emission == Emission::OnClose {
                plan.emission = Emission::OnChange;
            }
        }
        if !plan.is_table && texts.is_some() {
            plan.omitted_bounds.clone_from(&declaration.omitted_bounds);
        }
        let mut streams = tree.inputs.iter().filter(|input| !input.is_table);
        if let Some(first) = streams.next() {
            plan.event_time = first.event_time.clone();
        }
        if streams.any(|input| input.event_time.follows_clock() != plan.event_time.follows_clock())
        {
            let reason = "one stream goes by processing time, and another by event time; a job has \
                          one kind of time";
            return Err(vec![declaration.diagnostic(
                &logical.root.place,
                "sql",
                reason,
            )]);
        }
        let columns = match texts {
            Some(_) => plan.aggregated_columns(),
            None => tree.columns.clone(),
        };
        plan.avro = formats::avro_results(declaration, columns)?;
        let mut lines = match of_joins {
            None => vec![state_text(declaration, logical, &tree)],
            Some(of_joins) => {
                let own = super::state_text(declaration, &plan, &texts.unwrap_or_default());
                [vec![own], flat_lines(&tree, of_joins)].concat()
            }
        };
        let omitted = plan.omitted_bounds.iter();
        lines.extend(omitted.map(|name| format!("sql without {name}")));
        // Omit the planner where both have the same state: a plain window, table or filter without
        // counters.
        let is_plain = is_flat && (is_lone || tree.selection.is_some()) && !tree.has_counters();
        if !tree.has_legacy_planner && !is_plain {
            lines.push("planner 2".to_owned());
        }
        if tree.nodes.iter().any(|it| it.has_exact_times()) {
            lines.push("planner 4".to_owned());
        }
        if declaration.bindings.changed {
            lines.push("changed in place".to_owned());
        }
        lines.extend(tree.rewrite_ms.map(|_| "forget_after rewrites".to_owned()));
        plan.tree = Some(Arc::new(tree));
        plan.choose_lateness(declaration);
        lines.extend(plan.has_floor.then(|| "allowed_lateness auto".to_owned()));
        let revises_rows = declaration.revises_rows();
        lines.extend(revises_rows.then(|| "allowed_lateness revises rows".to_owned()));
        plan.state_text = lines.join("\n");
        Ok(plan)
    }

    /// The part of [`Plan::state_text`] that an in-place change must preserve: all but the TTLs and
    /// the columns of a running total. It is the same for flat and nested queries. For a total, it
    /// includes only the declared source columns that `other` also has.
    pub fn fixed_text(&self, declaration: &Declaration, other: &Plan) -> Option<String> {
        let tree = self.tree.as_ref()?;
        let mut logical = LogicalPlan::clone(tree.logical.as_ref()?);
        let others = &other.tree.as_ref()?.logical.as_ref()?.root;
        let is_shared = |name: &String| others.scans().any(|it| it.schema.columns.contains(name));
        if let Operator::Aggregate(root) = &mut logical.root.operator
            && root.firing == Firing::Continuous
        {
            (root.columns, root.having) = (Vec::new(), None);
            (logical.key, logical.has_raw_key) = (Vec::new(), false);
            logical.root.visit_scans(&mut |scan, _| {
                let schema = &mut scan.schema;
                if schema.is_closed {
                    schema.columns.retain(is_shared);
                    schema.types.retain(|(name, _)| is_shared(name));
                    schema.computed.retain(|(name, _)| is_shared(name));
                }
            });
        }
        remove_details(&mut logical.root, tree.scans.len() == 1);
        let declaration = Declaration {
            // Keep `forget_after` only with `empty: zero`, where it is not a TTL.
            forget_after_ms: (declaration.forget_after_ms).filter(|_| declaration.reports_empty),
            ..declaration.clone()
        };
        let text = state_text(&declaration, &logical, tree);
        Some(format!(
            "{text}\n{:?} {}",
            self.omitted_bounds, self.has_floor
        ))
    }

    /// True if a result can depend on a record of any age. No other version can then take over
    /// from a point in time.
    pub fn has_unbounded_state(&self) -> bool {
        self.tree
            .as_ref()
            .is_some_and(|tree| tree.has_unbounded_state())
    }

    /// True if a column of the results is declared or cast as STRING.
    pub fn has_string_column(&self, name: &str) -> bool {
        let logical = self.tree.iter().flat_map(|tree| &tree.logical);
        let mut scope = logical.flat_map(|it| it.root.typed_scope(self.has_legacy_planner));
        scope.any(|input| input.schema.type_of(name) == DeclaredType::String)
    }

    /// True if the results are computed from the results of inner windows.
    pub fn has_nested_windows(&self) -> bool {
        let tree = self.tree.as_ref();
        tree.is_some_and(|tree| tree.has_inner_windows())
    }

    /// True if the results are upserts that no window expires, so that the job is responsible for
    /// every row of its topic.
    pub fn maintains_table(&self) -> bool {
        self.writes_upserts() && self.has_unbounded_state() && !self.has_row_ids()
    }

    /// How long, in event time, a table's result stays valid without a tombstone. A row's last
    /// write is at most one TTL before its key's last record, and the row expires one TTL after
    /// that record. `None` unless the version rewrites its rows this way.
    pub fn result_retention_ms(&self) -> Option<i64> {
        let ttl_ms = self.tree.as_ref()?.rewrite_ms?;
        let delays_ms = [
            self.max_out_of_orderness_ms,
            self.allowed_lateness_ms,
            self.result_delay_ms(),
            RETENTION_MARGIN_MS,
        ];
        let all_ms = [ttl_ms, ttl_ms].into_iter().chain(delays_ms);
        Some(all_ms.fold(0, i64::saturating_add))
    }

    /// True if merge may have rows that it writes only after the next flush; see
    /// `Combiner::note_lag`.
    pub fn holds_back_backlogs(&self) -> bool {
        (self.tree.as_ref()).is_some_and(|tree| tree.holds_back_backlogs())
    }

    /// True if a record of this source replaces the row of its key, however old that is.
    pub fn reads_as_table(&self, topic: &str) -> bool {
        self.scans_of(topic)
            .all(|scan| scan.is_changelog() && !scan.ends_with_window)
            && self.scans_of(topic).next().is_some()
    }

    /// True if the job's tree applies the revisions and tombstones of this source.
    pub fn reads_as_changelog(&self, topic: &str) -> bool {
        self.scans_of(topic).any(Scan::is_changelog)
    }

    fn scans_of(&self, topic: &str) -> impl Iterator<Item = &Scan> {
        let trees = self.tree.iter();
        let all = trees.flat_map(|tree| tree.inputs.iter().zip(&tree.scans));
        all.filter_map(move |(input, scan)| (input.source.topic == topic).then_some(scan))
    }
}

/// Removes deduplication TTLs, and the name of a sole input, which a flat query lacks.
fn remove_details(relation: &mut Relation, has_one_input: bool) {
    if let Operator::FirstSeen(distinct) = &mut relation.operator {
        distinct.within_ms = None;
    }
    if has_one_input {
        relation.name.clear();
    }
    for input in &mut relation.inputs {
        remove_details(input, has_one_input);
    }
}

/// The lines of [`Plan::state_text`] for the joins, filter, columns and pattern of a flat query.
fn flat_lines(tree: &Tree, mut lines: Vec<String>) -> Vec<String> {
    if tree.is_lone_aggregate() {
        return Vec::new();
    }
    let joined = tree.inputs.iter().skip(1);
    lines.extend(joined.map(|it| format!("join time {}", it.event_time.text())));
    [lines, tree.selection_lines.clone(), tree.pattern_lines()].concat()
}

/// The [`Plan::state_text`] of a nested query.
fn state_text(declaration: &Declaration, logical: &LogicalPlan, tree: &Tree) -> String {
    let mut lines = vec![
        format!("format {:?}", declaration.format),
        format!("allowed_lateness {}", declaration.allowed_lateness_ms),
        format!("forget_after {:?}", declaration.forget_after_ms),
        format!("empty {}", declaration.reports_empty),
        format!(
            "key {:?} {:?} {}",
            declaration.key, logical.key, logical.has_raw_key
        ),
    ];
    let key_values = logical.key_values.iter();
    lines.extend(key_values.map(|it| format!("key {}", it.to_text().text)));
    lines.extend(pacing_line(declaration));
    let inputs = tree.inputs.iter().zip(&tree.scans);
    for (input, _) in inputs.filter(|(_, scan)| scan.discovered.is_none()) {
        let source = &input.source;
        lines.extend([
            format!("from.topic {}", source.topic),
            format!("from.format {:?}", source.format),
            format!("from.unnest {:?}", source.unnest),
            format!("from.key_format {:?}", source.key_format),
            format!("from.bad_values {:?}", source.bad_values),
            format!("time {}", input.event_time.text()),
        ]);
    }
    let mut query = logical.root.lines();
    for relation in logical.root.all() {
        query.push(match &relation.operator {
            Operator::Scan(scan) => {
                let changes = (scan.changelog, scan.has_results, &scan.primary_key);
                format!("{} {:?} {changes:?}", relation.name, scan.schema)
            }
            Operator::Join(join) => format!("{:?}", join.time_of),
            Operator::Project(project) => format!("{} {:?}", relation.name, project.rest),
            Operator::Windows(window) => format!("{} {window:?}", relation.name),
            Operator::Aggregate(aggregate) => format!("{:?}", aggregate.window),
            _ => relation.name.clone(),
        });
    }
    query.extend(tree.pattern_lines());
    lines.extend(query.iter().map(|line| format!("query {line}")));
    lines.join("\n")
}

/// Asserts that a rewritten plan failed only because inlining made an expression too deep, or
/// revealed a wrong type.
fn check_errors(job: &Declaration, errors: Option<&Vec<Diagnostic>>) {
    for error in errors.into_iter().flatten() {
        let is_of_inlining = ["is nested more than", ", but '"]
            .iter()
            .any(|it| error.reason.contains(it));
        assert!(
            is_of_inlining,
            "a rewrite has failed: {error}\n{}",
            job.text
        );
    }
}
