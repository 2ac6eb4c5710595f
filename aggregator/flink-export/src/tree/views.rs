//! The CREATE VIEW statements of each operator.

use streamgauge_formats::decode::naming::Origin;
use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::logical::{
    Aggregate, ColumnRef, ColumnSource, Firing, Join, JoinBound, Match, NamedScalar, Operator,
    Rank, RankFunction, Relation, Role, SortKey,
};

use super::{Want, changes};
use crate::expression::{Scope, Translator, Type};
use crate::input::is_versioned_view;
use crate::interval;
use crate::query::{BOUNDS, Named};

const ARRIVAL: &str = "`$arrival`";
const NO_STREAM: &str = "only a query that ends can have this";

impl Translator<'_> {
    /// The CREATE VIEW statements of operator `at`. Call it once all its columns are requested.
    pub(super) fn views(&mut self, at: usize) -> Result<Vec<String>, String> {
        let relation = self.nodes[at].relation;
        let line = if self.is_flat() {
            0
        } else {
            relation.place.line
        };
        let froms = self.froms(at).map_err(|reason| match line {
            ..=1 => reason,
            _ => format!("line {line}: {reason}"),
        })?;
        let mut statements = match &relation.operator {
            Operator::Aggregate(_) | Operator::Match(_) => self.operands_views(at)?,
            Operator::Rank(rank) if rank.function != RankFunction::RowNumber => {
                self.peers_views(at, rank)?
            }
            _ => Vec::new(),
        };
        let parts = froms.iter().enumerate().map(|(part, from)| {
            let selected = self.nodes[at].selected.iter();
            let columns = selected.map(|(parts, name)| match &parts[part] {
                sql if sql == name => name.clone(),
                sql => format!("{sql} AS {name}"),
            });
            select(columns.collect(), from, at)
        });
        let query = Vec::from_iter(parts).join("\nUNION ALL ");
        statements.push(format!("CREATE VIEW {} AS {query}", self.view_name(at)));
        Ok(statements)
    }

    /// The FROM clause of operator `at`. A union has one for each part.
    fn froms(&mut self, at: usize) -> Result<Vec<String>, String> {
        let node = &self.nodes[at];
        let inputs = Vec::from_iter(node.inputs.iter().map(|input| self.view_name(*input)));
        let input = inputs.first().cloned().unwrap_or_default();
        Ok(vec![match &node.relation.operator {
            Operator::Union => return Ok(inputs),
            Operator::Scan(_) => self.scanned(node.scan),
            Operator::Filter(condition) => {
                let condition = self.condition(at, ("where", Scope::Record), condition)?;
                format!("{input}\nWHERE {condition}")
            }
            Operator::Unnest(unnest) => self.unnest_join(at, unnest, input)?,
            Operator::TemporalFilter(_) => {
                return Err("Flink does not retract the rows that now() has passed".to_owned());
            }
            Operator::Timed(_) | Operator::Fill(_) => return Err(NO_STREAM.to_owned()),
            Operator::Windows(window) => {
                let time = self.of_input(at, 0, &Want::Time)?;
                self.windows(window, &input, &time, &[])?
            }
            Operator::Join(join) => self.join(at, join, &inputs)?,
            Operator::Aggregate(aggregate) => self.grouping(at, aggregate)?,
            Operator::Match(found) => self.match_recognize(at, found)?.1,
            Operator::Rank(rank) if rank.function != RankFunction::RowNumber => {
                self.ranked_rows(at, rank)?
            }
            Operator::Rank(rank) => self.top(at, rank)?,
            Operator::FirstSeen(_) if inputs.is_empty() => "(VALUES (0))".to_owned(),
            Operator::FirstSeen(distinct) => {
                let mut keys = self.keys(at, &distinct.by)?;
                if distinct.passes_nulls {
                    let lacks = Vec::from_iter(keys.iter().map(|it| format!("({it}) IS NULL")));
                    keys.push(format!("CASE WHEN {} THEN UUID() END", lacks.join(" OR ")));
                }
                let partition = partition_by(keys);
                let (from, order) = self.in_order(at)?;
                first_rows(&from, &partition, &order, 1)
            }
            Operator::Over(over) if over.firing.is_some() => self.revised_frames(at, over)?,
            Operator::Over(over) => self.frames(at, over)?,
            Operator::Sort(keys) if !keys.is_empty() || !self.sorts_by_itself_above(at) => {
                let mut order = vec![self.of_input(at, 0, &Want::Time)?];
                for key in keys {
                    let (sql, _) = self.over_input(at, &key.expression, Type::Ordered)?;
                    order.push(sql + direction(key));
                }
                format!("{input}\nORDER BY {}", order.join(", "))
            }
            Operator::Project(_) | Operator::Sort(_) => input,
        }])
    }

    fn sorts_by_itself_above(&self, at: usize) -> bool {
        use Operator::{FirstSeen, Join, Match, Over};
        let mut parents = self.nodes.iter().filter(|node| node.inputs.contains(&at));
        parents.any(|it| {
            matches!(
                it.relation.operator,
                FirstSeen(_) | Join(_) | Match(_) | Over(_)
            )
        })
    }

    fn operands_name(&self, at: usize) -> String {
        self.helper_name("operands", at)
    }

    /// The views that compute an operator's operands: windows and patterns need plain columns.
    fn operands_views(&mut self, at: usize) -> Result<Vec<String>, String> {
        let (groups, needs_time) = match &self.nodes[at].relation.operator {
            Operator::Aggregate(it) => (self.groups_of(at, it)?, it.window.is_some()),
            _ => (Vec::new(), true),
        };
        let mut columns = Vec::new();
        if self.job.join_window().is_some() {
            for (bound, want) in BOUNDS.into_iter().zip([Want::WindowStart, Want::WindowEnd]) {
                columns.push(format!("{} AS {bound}", self.of_input(at, 0, &want)?));
            }
        } else if needs_time || !self.nodes[at].viewed.counters.is_empty() {
            columns.push(format!("{} AS `$time`", self.of_input(at, 0, &Want::Time)?));
        }
        let viewed = &self.nodes[at].viewed;
        let numbered = viewed.columns.iter().enumerate();
        columns.extend(numbered.map(|(number, sql)| format!("{sql} AS `${number}`")));
        let mut query = select(columns, &self.view_name(self.nodes[at].inputs[0]), at);
        let mut views = Vec::new();
        if self.reports_empty(at) {
            let records = self.helper_name("records", at);
            views.push(format!("CREATE VIEW {records} AS {query}"));
            query = self.with_empty_windows(at, &records, &groups)?;
        }
        let horizon_ms = self.counters_horizon_ms(at).unwrap_or_default();
        let query = self.nodes[at].viewed.with_steps(query, &groups, horizon_ms);
        views.push(format!("CREATE VIEW {} AS {query}", self.operands_name(at)));
        Ok(views)
    }

    fn join(&mut self, at: usize, join: &Join, views: &[String]) -> Result<String, String> {
        let mut on = self.condition(at, ("join.on", Scope::Record), &join.on)?;
        let mut right = views[1].clone();
        let is_bounded = matches!(join.bound, JoinBound::Interval { .. } | JoinBound::Window);
        if is_bounded && changes(self.nodes[at].relation) {
            return Err("Flink SQL has no interval or window joins of revised rows".to_owned());
        }
        let mut both =
            |want| Ok::<_, String>((self.of_input(at, 0, &want)?, self.of_input(at, 1, &want)?));
        match join.bound {
            JoinBound::None => {}
            JoinBound::Nearest => return Err(NO_STREAM.to_owned()),
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => {
                let (left, right) = both(Want::Time)?;
                let (before, after) = (interval(before_ms), interval(after_ms));
                on += &format!("\n  AND {right} BETWEEN {left} - {before} AND {left} + {after}");
            }
            JoinBound::Window => {
                for (left, right) in [both(Want::WindowStart)?, both(Want::WindowEnd)?] {
                    on += &format!("\n  AND {left} = {right}");
                }
            }
            JoinBound::AsOfEventTime => {
                right += &format!(" FOR SYSTEM_TIME AS OF {} AS `$table`", both(Want::Time)?.0);
            }
            JoinBound::AsOfProcessingTime => {
                return Err("Flink SQL cannot join a topic as of processing time".to_owned());
            }
        }
        let kind = format!("{:?}", join.kind).to_uppercase();
        Ok(format!("{}\n{kind} JOIN {right} ON {on}", views[0]))
    }

    /// The grouping keys, as columns of the operands view.
    fn groups_of(&mut self, at: usize, aggregate: &Aggregate) -> Result<Vec<String>, String> {
        let keys = self.keys(at, &aggregate.group_by)?.into_iter();
        Ok(self.within(at, |this| keys.map(|it| this.view(it)).collect()))
    }

    fn grouping(&mut self, at: usize, aggregate: &Aggregate) -> Result<String, String> {
        let groups = self.groups_of(at, aggregate)?;
        let mut from = self.operands_name(at);
        let mut all = indexmap::IndexSet::new();
        if let Some(window) = &aggregate.window {
            if self.job.join_window().is_none() {
                from = self.windows(window, &from, "`$time`", &groups)?;
            }
            all.extend(BOUNDS.map(str::to_owned));
        } else if aggregate.firing != Firing::Continuous {
            all.insert(self.group_by_input(at, &Want::WindowStart)?);
            all.insert(self.group_by_input(at, &Want::WindowEnd)?);
        }
        all.extend(self.nodes[at].grouped.iter().cloned().chain(groups));
        if !all.is_empty() {
            from += &format!("\nGROUP BY {}", Vec::from_iter(all).join(", "));
        }
        if let Some(having) = &aggregate.having {
            let having = self.condition(at, ("having", Scope::Result), having)?;
            from += &format!("\nHAVING {having}");
        }
        Ok(from)
    }

    /// Translates MATCH_RECOGNIZE. Returns the measures, and the SQL after FROM.
    pub(super) fn match_recognize(
        &mut self,
        at: usize,
        found: &Match,
    ) -> Result<(Named, String), String> {
        let view = self.operands_name(at);
        self.within(at, |this| this.matches(found, &view))
    }

    fn top(&mut self, at: usize, rank: &Rank) -> Result<String, String> {
        let (input, limit) = (&self.nodes[at].relation.inputs[0], rank.limit.unwrap_or(0));
        let mut keys = self.window_keys(at, rank)?;
        keys.extend(self.keys(at, &rank.partition_by)?);
        let (mut from, mut order) = (self.view_name(self.nodes[at].inputs[0]), Vec::new());
        // Filter out NULL keys, which Flink's temporal join would match with each other.
        if !keys.is_empty() && self.is_looked_up(at) && is_versioned_view(self.nodes[at].relation) {
            let present = Vec::from_iter(keys.iter().map(|key| format!("{key} IS NOT NULL")));
            from = format!("(SELECT * FROM {from} WHERE {})", present.join(" AND "));
        }
        // Flink treats top-1 by a time attribute as deduplication. Among equal times, DESC then
        // keeps the later row.
        let deduplicates = limit == 1 && rank.order_by.len() == 1 && !changes(input);
        for key in &rank.order_by {
            let text = &key.expression;
            let sql = if input.role_of(text) == Some(Role::ProcessingTime) {
                from = with_arrival(&from);
                ARRIVAL.to_owned()
            } else if deduplicates && self.is_event_time(input, &ColumnRef::of(text), text) {
                self.of_input(at, 0, &Want::Time)?
            } else {
                self.over_input(at, text, Type::Ordered)?.0
            };
            order.push(sql + direction(key));
        }
        if order.is_empty() {
            order.push(self.order_of_ties(at)?);
        }
        Ok(first_rows(
            &from,
            &partition_by(keys),
            &order.join(", "),
            limit,
        ))
    }

    /// True if operator `at` is a temporal join's table, with only projections and filters between.
    fn is_looked_up(&self, at: usize) -> bool {
        let Some(above) = self.nodes.iter().position(|it| it.inputs.contains(&at)) else {
            return false;
        };
        let node = &self.nodes[above];
        match &node.relation.operator {
            Operator::Join(join) => join.bound.is_temporal() && node.inputs.last() == Some(&at),
            Operator::Project(_) | Operator::Filter(_) => self.is_looked_up(above),
            _ => false,
        }
    }

    fn is_event_time(&self, relation: &Relation, column: &ColumnRef, place: &Text) -> bool {
        let mut inputs = relation.inputs.iter();
        match (&relation.operator, relation.source_of(column)) {
            _ if matches!(column, ColumnRef::Of(_, Origin::EventTime)) => true,
            (Operator::Scan(scan), _) => {
                let of_job = self
                    .job
                    .time
                    .field
                    .as_ref()
                    .map_or("record", |field| &field.text);
                let time = scan.time.as_ref().map_or(of_job, |time| time.text());
                column.name().is_some() && column.name() == scan.watermark_column.as_deref()
                    || scan
                        .time_of(column, place)
                        .is_some_and(|own| own.text() == time)
            }
            (Operator::Aggregate(_) | Operator::Join(_) | Operator::Windows(_), _) => false,
            (_, ColumnSource::Here) => false,
            (_, ColumnSource::Input(_, below)) => {
                inputs.all(|it| self.is_event_time(it, &below, place))
            }
            (_, ColumnSource::Inputs) => inputs.all(|it| self.is_event_time(it, column, place)),
        }
    }

    /// The input of an order-sensitive operator, and the column by which its rows are ordered.
    pub(super) fn in_order(&mut self, at: usize) -> Result<(String, String), String> {
        let input = self.nodes[at].inputs[0];
        Ok(match self.nodes[input].relation.operator {
            Operator::Sort(_) => (self.view_name(input), self.of_input(at, 0, &Want::Time)?),
            _ => (with_arrival(&self.view_name(input)), ARRIVAL.to_owned()),
        })
    }

    pub(super) fn keys(
        &mut self,
        at: usize,
        columns: &[NamedScalar],
    ) -> Result<Vec<String>, String> {
        let keys = columns.iter();
        keys.map(|key| Ok(self.over_input(at, &key.expression, Type::Unknown)?.0))
            .collect()
    }
}

fn select(mut columns: Vec<String>, from: &str, at: usize) -> String {
    if columns.is_empty() {
        columns.push(format!("TRUE AS `nothing${at}`"));
    }
    format!("SELECT\n  {}\nFROM {from}", columns.join(",\n  "))
}

fn with_arrival(view: &str) -> String {
    format!("(SELECT *, PROCTIME() AS {ARRIVAL} FROM {view})")
}

pub(super) fn first_rows(from: &str, partition: &str, order: &str, limit: usize) -> String {
    let comparison = if limit == 1 { "=" } else { "<=" };
    format!(
        "(SELECT *, ROW_NUMBER() OVER ({partition}ORDER BY {order}) AS `$rank`\n  FROM {from})\n\
         WHERE `$rank` {comparison} {limit}"
    )
}

pub(super) fn partition_by(keys: Vec<String>) -> String {
    match keys.is_empty() {
        true => String::new(),
        false => format!("PARTITION BY {} ", keys.join(", ")),
    }
}

pub(super) fn direction(key: &SortKey) -> &'static str {
    match (key.is_descending, key.nulls_first) {
        (false, true) => "",
        (false, false) => " NULLS LAST",
        (true, false) => " DESC",
        (true, true) => " DESC NULLS FIRST",
    }
}
