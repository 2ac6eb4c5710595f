//! Completes a declaration whose query is a logical plan, and reads the fields that require one.

use streamgauge_common::message::not_in_legacy_state;
use streamgauge_common::regexp::RegexBudget;
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{
    Clock, Declaration, DeclaredLateness, INPUTS_MAX, RANK_MAX, Text, Time, Within,
};
use streamgauge_logical_plan::event_time::TimeSource;
use streamgauge_logical_plan::logical::{
    ChangelogMode, Distinct, Firing, JoinBound, LogicalPlan, NamedScalar, Operator, PlanError,
    Relation, Scalar, ScanTime, SortKey, Top,
};

use super::{Kind, Mapping, Node, Query, Reader, SOURCE_FIELDS};
use crate::sql::Settings;

const NEW_JOB: &str = "declare a new job";

const CHANGELOGS: [(&str, ChangelogMode); 5] = [
    ("append", ChangelogMode::Append),
    ("upsert", ChangelogMode::Upsert),
    ("debezium", ChangelogMode::Debezium),
    ("maxwell", ChangelogMode::Maxwell),
    ("canal", ChangelogMode::Canal),
];

impl Reader<'_> {
    /// Reads a source's `changelog` field.
    pub(super) fn changelog(&mut self, source: &Mapping<'_>) -> Option<ChangelogMode> {
        let mode = self.choice(source, "changelog", &CHANGELOGS)?;
        if mode != ChangelogMode::Append {
            self.refuse_unnest_of_table(source);
        }
        Some(mode)
    }

    pub(super) fn distinct(&mut self, mapping: &Mapping<'_>) -> Option<Distinct> {
        let node = self.find(mapping, "distinct")?;
        let inner = self.mapping(node, "distinct", &["by", "within"])?;
        let has_within = self.find(&inner, "within").is_some();
        let within_ms = has_within
            .then(|| self.positive_duration(&inner, "within"))
            .flatten();
        let by = self.required(&inner, "by")?;
        Some(Distinct {
            by: NamedScalar::all_of(&self.one_or_more_columns(by, "distinct.by")?),
            within_ms,
            column: None,
            passes_nulls: true,
        })
    }

    pub(super) fn top(&mut self, mapping: &Mapping<'_>) -> Option<Top> {
        let node = self.find(mapping, "top")?;
        let inner = self.mapping(node, "top", &["n", "by", "per"])?;
        let per = self.find(&inner, "per");
        let per = per.map_or(Some(Vec::new()), |node| {
            self.one_or_more_columns(node, "top.per")
        });
        let (count, by) = (self.text(&inner, "n", true), self.required(&inner, "by")?);
        let keys = match &by.kind {
            Kind::List(keys) => keys.as_slice(),
            _ => std::slice::from_ref(by),
        };
        if keys.is_empty() || keys.iter().any(|key| !matches!(key.kind, Kind::Scalar)) {
            self.error(
                &by.place,
                "top.by",
                "must be an expression, or a list of them",
                None,
            );
            return None;
        }
        let count = count?;
        let limit = count
            .text
            .parse()
            .ok()
            .filter(|limit| (1..=RANK_MAX).contains(limit));
        if limit.is_none() {
            let reason = format!(
                "'{}' is not a whole number from 1 to {RANK_MAX}",
                count.text
            );
            self.error(&count, "top.n", reason, None);
        }
        Some(Top {
            place: node.place.clone(),
            limit: limit?,
            by: keys.iter().map(|key| greatest_first(&key.place)).collect(),
            per: NamedScalar::all_of(&per?),
        })
    }

    /// Builds the query from a statement's logical plan and the YAML fields that accompany it.
    pub(super) fn planned(
        &mut self,
        mapping: &Mapping<'_>,
        mut plan: LogicalPlan,
        settings: Settings,
    ) -> Query {
        for warning in &settings.warnings {
            self.warn_of_sql(warning.clone());
        }
        if let Some(node) = self.find(mapping, "from") {
            self.settings_of_scans(node, "from", &mut plan.root);
        }
        match self.find(mapping, "join") {
            Some(Node {
                kind: Kind::List(nodes),
                ..
            }) => {
                nodes
                    .iter()
                    .for_each(|node| self.settings_of_scans(node, "join", &mut plan.root));
            }
            other => other
                .into_iter()
                .for_each(|node| self.settings_of_scans(node, "join", &mut plan.root)),
        }
        if let Some(node) = self.find(mapping, "pattern") {
            let mut patterns = plan.root.patterns();
            patterns
                .iter_mut()
                .for_each(|pattern| self.settings_of_pattern(node, Some(pattern)));
            if patterns.is_empty() {
                self.settings_of_pattern(node, None);
            }
        }
        for relation in plan
            .root
            .all()
            .into_iter()
            .filter(|relation| relation.inputs.is_empty())
        {
            for source in relation.sources() {
                self.topic_name(relation.place.with_text(source.topic.clone()), "sql");
            }
        }
        let time = self.time_of_plan(mapping, &plan.root, &settings);
        let mut query = Query {
            is_complete: time.is_some(),
            time,
            ..Query::default()
        };
        match &plan.root.operator {
            Operator::Aggregate(root) => query.window.clone_from(&root.window),
            _ => query.select = Some(Vec::new()),
        }
        (query.plan, query.settings) = (Some(plan), settings);
        query
    }

    /// Applies `from`, or an entry of `join`, to the scans that it names. A `from` that names none
    /// applies to all.
    fn settings_of_scans(&mut self, node: &Node, path: &str, root: &mut Relation) {
        let fields = [SOURCE_FIELDS, if path == "join" { &["time"] } else { &[] }].concat();
        let Some(mapping) = self.mapping(node, path, &fields) else {
            return;
        };
        let (topic, time) = (
            self.topic(&mapping, "topic", false),
            self.join_time(&mapping),
        );
        let (Some(given), changelog) = (
            self.source_of(&mapping, Some(String::new())),
            self.changelog(&mapping),
        ) else {
            return;
        };
        let has = |field: &str| mapping.entries.iter().any(|(key, _)| key.text == field);
        let mut is_used = false;
        root.visit_scans(&mut |scan, name| {
            let is_meant = topic
                .as_ref()
                .is_none_or(|topic| scan.sources.iter().any(|it| it.topic == *topic))
                && given.alias.as_ref().is_none_or(|alias| alias == name)
                && (path == "from" || topic.is_some() || given.alias.is_some());
            if !is_meant {
                return;
            }
            is_used = true;
            scan.changelog = changelog.unwrap_or(scan.changelog);
            scan.is_changelog_declared |= changelog.is_some();
            scan.has_optional_time &= time.is_none();
            scan.time = time
                .as_ref()
                .map(|it| ScanTime::Event(TimeSource::of_join(it, Scalar::of)))
                .or(scan.time.take());
            for source in &mut scan.sources {
                let own = std::mem::take(source);
                *source = Source {
                    topic: own.topic,
                    alias: None,
                    format: if has("format") {
                        given.format.clone()
                    } else {
                        own.format
                    },
                    key_format: given.key_format.clone().or(own.key_format),
                    start: if has("start") { given.start } else { own.start },
                    bad_values: if has("bad_values") {
                        given.bad_values
                    } else {
                        own.bad_values
                    },
                    ..given.clone()
                };
            }
        });
        if !is_used {
            self.error(
                &node.place,
                path,
                "must name a table of the statement by 'topic' or 'as'",
                None,
            );
        }
    }

    /// Builds the job's time settings from `time` and the plan. Unless `time` sets it, the
    /// out-of-orderness is the greatest delay among the plan's watermarks.
    fn time_of_plan(
        &mut self,
        mapping: &Mapping<'_>,
        root: &Relation,
        settings: &Settings,
    ) -> Option<Time> {
        let field = root.scans().find_map(|scan| match &scan.time {
            Some(ScanTime::Event(time)) => time.field.as_deref().cloned(),
            _ => None,
        });
        let node = self.find(mapping, "time");
        let has = |name: &str| matches!(node, Some(Node { kind: Kind::Map(all), .. }) if all.iter().any(|(key, _)| key.text == name));
        let mut time = match node {
            Some(node) => self.time(node, field.as_ref().filter(|_| !has("field")))?,
            None => Time::default(),
        };
        time.field.take_if(|_| !has("field"));
        time.time_zone = time.time_zone.or(settings.time_zone.clone());
        if !has("max_out_of_orderness") {
            time.max_out_of_orderness_ms =
                root.scans().map(|scan| scan.out_of_orderness_ms).max()?;
        }
        if let Some(timeout_ms) = self
            .setting_ms(settings.idle_timeout.as_ref())
            .filter(|_| !has("idle_timeout"))
        {
            time.idle_timeout_ms = timeout_ms;
        }
        if root
            .scans()
            .any(|scan| matches!(scan.time, Some(ScanTime::Processing)))
        {
            (time.clock, time.field) = (Some(Clock::Processing), None);
        }
        Some(time)
    }

    /// Parses the duration in a SET statement. A bare number is milliseconds; 0 gives `None` (off).
    pub(super) fn setting_ms(&mut self, setting: Option<&Text>) -> Option<i64> {
        let place = setting?;
        let duration_ms = place
            .text
            .trim()
            .parse()
            .ok()
            .or_else(|| self.duration_in(place, "sql", ""));
        duration_ms.filter(|duration_ms| *duration_ms > 0)
    }

    /// Builds and attaches the declaration's logical plan, if it needs one. Returns false on error.
    pub(super) fn adopt_plan(
        &mut self,
        mapping: &Mapping<'_>,
        job: &mut Declaration,
        query: Query,
    ) -> bool {
        job.parse_fields();
        let bindings = job.bindings.clone();
        let is_bound = |input: usize, source: &Source| {
            let is_declared = query.additions.changelogs.iter().any(|it| it.0 == input);
            let topic = &source.topic;
            !is_declared && (bindings.tables.contains(topic) || bindings.results.contains(topic))
        };
        let mut joins = (1..).zip(&job.join);
        let revises_rows = job.revises_rows();
        let needs_plan = !query.additions.is_empty()
            || revises_rows
            || job.has_temporal_filter()
            || is_bound(0, &job.from)
            || joins.any(|(at, join)| join.within != Within::Table && is_bound(at, &join.source))
            || job.is_table() && (!job.join.is_empty() || job.forget_after_ms.is_some());
        let plan = match query.plan {
            Some(plan) => plan.with_key(&job.key_columns),
            None if needs_plan && query.is_complete => {
                LogicalPlan::of_fields(job, &query.additions)
            }
            None => {
                job.wording.appended = query.additions.changelogs.iter().map(|it| it.0).collect();
                return true;
            }
        };
        let checked = plan.and_then(|mut plan| {
            // With append or processing time no record is late, so `auto` has no effect.
            let has_auto = job.lateness == DeclaredLateness::Auto || bindings.auto_lateness;
            if revises_rows {
                plan.bind_and_revise(&bindings)?;
            } else {
                if has_auto && job.time.clock.is_none() {
                    plan.root.revise_over_windows();
                }
                plan.root.bind(&bindings)?;
                plan.root.settle()?;
            }
            let is_newer = |mode| matches!(mode, ChangelogMode::Maxwell | ChangelogMode::Canal);
            if self.meaning.state_format.is_legacy()
                && plan.root.scans().any(|it| is_newer(it.changelog))
            {
                let reason = not_in_legacy_state("an event of Maxwell or Canal");
                return Err(PlanError::new(&plan.root.place, reason, NEW_JOB));
            }
            let revises =
                |it: &&Relation| matches!(&it.operator, Operator::Over(it) if it.firing.is_some());
            let revising = plan.root.all().into_iter().find(revises);
            if let Some(over) = revising.filter(|_| self.meaning.state_format.is_legacy()) {
                let reason = not_in_legacy_state("OVER in another order than time");
                return Err(PlanError::new(&over.place, reason, NEW_JOB));
            }
            if let Some(row) = job.forget_after_ms.and(plan.root.stored_constants()) {
                let reason = "the state TTL would end these constant rows, and the join with them";
                let remedy =
                    "write them after JOIN or LEFT JOIN, put them into a topic, or set no TTL";
                return Err(PlanError::new(&row.place, reason, remedy));
            }
            check_inputs(&plan).map(|()| plan)
        });
        match checked {
            Ok(plan) => {
                self.check_fields_of_plan(mapping, job, &plan.root);
                job.take_plan(plan);
                true
            }
            Err(PlanError {
                place,
                reason,
                suggestion,
            }) => {
                self.error(
                    &place,
                    if job.sql.is_some() { "sql" } else { "" },
                    reason,
                    suggestion,
                );
                false
            }
        }
    }

    /// Rejects the fields that have no effect on this plan.
    fn check_fields_of_plan(&mut self, mapping: &Mapping<'_>, job: &Declaration, root: &Relation) {
        let all = root.all();
        if !all
            .iter()
            .any(|relation| matches!(relation.operator, Operator::Aggregate(_)))
        {
            self.refuse_fields(
                mapping,
                &["emit"],
                "has no effect: the job has no aggregation",
            );
        }
        let is_aggregation = matches!(root.operator, Operator::Aggregate(_));
        if !is_aggregation {
            let reason = "needs a job that ends with a windowed aggregation";
            self.refuse_fields(mapping, &["empty"], reason);
        } else if root.inputs[0].updates() && self.meaning.state_format.is_legacy() {
            let reason = not_in_legacy_state("a zero over revised rows");
            self.refuse_fields(mapping, &["empty"], &reason);
        }
        if !is_aggregation && job.select.is_none() {
            self.refuse_fields(
                mapping,
                &["key"],
                "has no effect with 'top', whose key has the rank",
            );
        }
        if !all.iter().any(|relation| keeps_keys_for_ever(relation)) && !job.reports_empty {
            let reason = "has no effect: all state of this job ends with its windows and intervals";
            self.refuse_fields(mapping, &["forget_after"], reason);
        }
    }
}

/// True for an operator to which `forget_after` applies.
fn keeps_keys_for_ever(relation: &Relation) -> bool {
    match &relation.operator {
        Operator::Aggregate(aggregate) => aggregate.firing == Firing::Continuous,
        Operator::Rank(rank) => rank.firing == Firing::Continuous,
        Operator::Join(join) => join.bound == JoinBound::None,
        Operator::FirstSeen(distinct) => distinct.within_ms.is_none(),
        Operator::Over(over) => over.firing.is_none_or(|it| it == Firing::Continuous),
        _ => false,
    }
}

fn check_inputs(plan: &LogicalPlan) -> Result<(), PlanError> {
    let scans = plan.root.scans();
    for pattern in scans.filter_map(|scan| scan.topic_pattern.as_ref()) {
        let compiled = match pattern.text.is_empty() {
            true => Err("the pattern of topics is empty".to_owned()),
            false => RegexBudget::for_declaration().compile(&pattern.text),
        };
        let remedy = "write a regular expression such as orders-.*";
        compiled.map_err(|reason| PlanError::new(pattern, reason, remedy))?;
    }
    match plan.root.sources().count() <= INPUTS_MAX {
        true => Ok(()),
        false => Err(PlanError::new(
            &plan.root.place,
            format!("the job reads more than {INPUTS_MAX} topics"),
            "merge some of them in a job of their own",
        )),
    }
}

/// Parses a key of `top.by`, with an optional ASC or DESC. The default is descending.
fn greatest_first(key: &Text) -> SortKey {
    let (expression, order) = key.text.trim_end().rsplit_once(' ').unwrap_or_default();
    let is = |word: &str| order.eq_ignore_ascii_case(word);
    let text = if is("asc") || is("desc") {
        expression
    } else {
        &key.text
    };
    let expression = Text {
        text: text.to_owned(),
        ..key.clone()
    };
    SortKey::new(Scalar::of(&expression), !is("asc"))
}
