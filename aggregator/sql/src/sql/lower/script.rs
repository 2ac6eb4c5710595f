//! Builds the plan that writes one of a script's target topics.

use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::logical::flat::Flat;
use streamgauge_logical_plan::logical::{
    Firing, LogicalPlan, Operator, Relation, ScanTime, WINDOW_COLUMNS,
};
use streamgauge_logical_plan::syntax::{
    Refusal, Script, Settings, Sink, Statement, TableDefinition,
};

use super::Lowering;
use super::plain::is_plain;
use super::query::{Target, unite};

/// The result of lowering an SQL text: a flat query, or a logical plan with its settings.
#[derive(Clone, Debug)]
pub enum Read {
    Flat {
        flat: Box<Flat>,
        warnings: Vec<Refusal>,
    },
    Nested(Box<(LogicalPlan, Settings)>),
}

impl Lowering<'_> {
    /// Lowers a script, to a flat query if possible. `topic` selects the target, and may be `None`
    /// if there is only one.
    pub fn script(&self, script: &Script, topic: Option<&str>) -> Result<Read, Refusal> {
        let flat = Lowering {
            is_flat: true,
            ..self.clone()
        };
        if is_plain(script, self)
            && let Ok((plan, _)) = flat.plan(script, topic)
            && let Some(flat) = Flat::of(&plan.root).map(Box::new)
        {
            return Ok(Read::Flat {
                flat,
                warnings: script.settings.warnings.clone(),
            });
        }
        Ok(Read::Nested(Box::new(self.plan(script, topic)?)))
    }

    /// Plans all queries that write `topic`, which may be `None` if there is only one target.
    fn plan(
        &self,
        script: &Script,
        topic: Option<&str>,
    ) -> Result<(LogicalPlan, Settings), Refusal> {
        let (targets, mut settings) = (script.targets()?, script.settings.clone());
        let topic = topic.or(targets
            .first()
            .map(String::as_str)
            .filter(|_| targets.len() == 1));
        let writes = |query: &&Statement| {
            query
                .target
                .as_ref()
                .is_none_or(|target| topic.is_some_and(|topic| target.topics() == [topic]))
        };
        let queries = Vec::from_iter(script.queries.iter().filter(writes));
        let Some(first) = queries.first() else {
            let reason = format!("the script writes to '{}'", targets.join("' and '"));
            let advice = "a declaration is one job: set 'topic' to its target, or apply the \
                          script as a .sql file";
            return Err(script.queries[0].query.word.refuse(reason).suggest(advice));
        };
        settings.reports_empty = !self.is_bounded && first.fills_gaps;
        let sink = first
            .target
            .as_ref()
            .map(TableDefinition::sink)
            .transpose()?;
        let mut plan = LogicalPlan::new(self.lower(&queries, true, &mut settings.warnings)?);
        if let Some((sink, target)) = sink.zip(first.target.as_ref()) {
            settings.topic = topic.map(|topic| target.name.with_text(topic.to_owned()));
            settings.format = Some(sink.format);
            settings.target = target.target(&plan.root, self.zone)?;
            settings.is_append_only = sink.is_append_only;
            if target.physical().next().is_some() && !self.is_legacy() {
                let is_omitted = |name: &&str| first.columns.iter().all(|it| it != name);
                let bounds = WINDOW_COLUMNS[..2].iter().copied();
                settings.omitted_bounds = bounds.filter(is_omitted).collect();
            }
            if !sink.key.is_empty() && !has_key(&plan.root, &sink) {
                plan.root = self.lower(&queries, false, &mut Vec::new())?;
                if !sink.takes_upserts {
                    plan.root
                        .require_append(&target.name, "a table with 'key.fields'")?;
                }
                (plan.key, plan.has_raw_key) = (sink.key, sink.has_raw_key);
                plan.has_primary_key = true;
            } else if !sink.takes_upserts {
                settings
                    .warnings
                    .extend(prefer_append(&mut plan.root, &target.name));
            }
        }
        if !self.is_legacy() {
            // Restore the table name, which a time column loses when it is pushed down to the scan.
            plan.root.visit_scans(&mut |scan, name| {
                scan.internal = self.internal.clone();
                if let Some(ScanTime::Event(time)) = &mut scan.time
                    && let Some(field) = &mut time.field
                {
                    *field = field.with_field(name);
                }
            });
        }
        Ok((plan, settings))
    }

    fn lower(
        &self,

        queries: &[&Statement],
        takes_results: bool,
        warnings: &mut Vec<Refusal>,
    ) -> Result<Relation, Refusal> {
        let (mut lowering, place) = (self.clone(), queries[0].query.word.place());
        let parts = queries.iter().map(|query| {
            let target = Target {
                takes_results: takes_results && queries.len() == 1,
                names: &query.columns,
            };
            let before = lowering.clone();
            match lowering.query(&query.query, target) {
                Err(_) if query.with_metadata.len() > query.columns.len() => {
                    lowering = before;
                    lowering.without_metadata(query, warnings)
                }
                lowered => lowered,
            }
        });
        let mut root = unite(parts.collect::<Result<_, _>>()?, &place)?;
        if let Operator::Union = root.operator {
            let all = self.all_of(&root, &place);
            root = root.then(Operator::Project(all), &place);
        }
        root.settle()?;
        self.supply_constants(&mut root)?;
        let target = queries.first().and_then(|query| query.target.as_ref());
        let types = target.into_iter().flat_map(TableDefinition::physical);
        let types = Vec::from_iter(types.map(|(name, kind)| (name.clone(), kind.clone())));
        if !types.is_empty() && !root.cast_to(&types, self.meaning.state_format) && takes_results {
            return self.lower(queries, false, warnings);
        }
        self.check_size(&root, &place).map(|()| root)
    }

    /// Lowers a query that has values for the metadata columns of its target, and drops those.
    fn without_metadata(
        &mut self,
        statement: &Statement,
        warnings: &mut Vec<Refusal>,
    ) -> Result<Relation, Refusal> {
        let target = Target {
            names: &statement.with_metadata,
            ..Target::default()
        };
        let relation = self.query(&statement.query, target)?;
        let place = relation.place.clone();
        let mut project = self.all_of(&relation, &place);
        for column in project
            .columns
            .extract_if(.., |it| !statement.columns.contains(&it.name))
        {
            let reason = format!(
                "the metadata column '{}' is not written; its value is dropped",
                column.name
            );
            warnings.push(Refusal::at(&place, reason));
        }
        Ok(relation.then(Operator::Project(project), &place))
    }
}

/// For a target without a key: makes deduplication wait for the watermark, so that the output is
/// append-only. Returns a warning if the query still updates its rows.
fn prefer_append(root: &mut Relation, target: &Text) -> Option<Refusal> {
    let mut appending = root.clone();
    if appending.require_append(target, "").is_err() {
        let reason = format!(
            "'{}' has no PRIMARY KEY, but gets upserts and tombstones, since the query revises \
             its rows",
            target.text
        );
        return Some(Refusal::at(target, reason));
    }
    let is_continuous = |relation: &&Relation| {
        matches!(&relation.operator, Operator::Rank(rank)
        if rank.firing == Firing::Continuous)
    };
    if root.all().iter().any(is_continuous) {
        *root = appending;
    }
    None
}

/// True if `root` is an aggregation whose results already have the sink's key.
fn has_key(root: &Relation, sink: &Sink) -> bool {
    let Operator::Aggregate(aggregate) = &root.operator else {
        return false;
    };
    let is_bound =
        |name: &&String| aggregate.window.is_some() && WINDOW_COLUMNS[..2].contains(&name.as_str());
    let (bounds, groups): (Vec<_>, Vec<_>) = sink.key.iter().partition(is_bound);
    sink.takes_upserts
        && !sink.has_raw_key
        && bounds.is_empty() == aggregate.window.is_none()
        && groups.len() == aggregate.group_by.len()
        && aggregate
            .group_by
            .iter()
            .all(|column| groups.contains(&&column.name))
}
