//! Lowers the statement of an ad hoc query.
//!
//! Each column of the outermost SELECT gets a name (`columns.rs`). Its ORDER BY, LIMIT and OFFSET
//! are kept out of the plan, and applied to the results.

mod columns;
mod environment;
mod pushdown;

use std::collections::BTreeSet;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::logical::{Operator, WINDOW_COLUMNS};
use streamgauge_logical_plan::syntax::{
    Binding, Body, Edits, Expr, Item, Query, Refusal, Script, Select, SqlText, advice_on_slashes,
};

use super::binder::{Samples, bind};
use super::lower::{Lowering, NO_POSITIONS, Read, whole_number, window_column};
use super::meaning::Meaning;
use columns::{divides, first_select, name_columns, write_out_positions};
pub use environment::Environment;
pub use pushdown::ScanBounds;
use pushdown::scan_bounds;

/// A parsed and lowered ad hoc query.
#[derive(Clone, Debug, Default)]
pub struct AdHocStatement {
    pub written: Text,
    /// The plan, without the final ORDER BY and LIMIT. Always `Some` once the statement is read.
    pub lowered: Option<Result<Read, Refusal>>,
    /// The statement to save as a job, which keeps ORDER BY with LIMIT as a top-N.
    pub job_sql: Text,
    /// The names of the clauses that were dropped from `job_sql`, such as `LIMIT`.
    pub dropped: Option<&'static str>,
    /// The condition on the current time that was removed to make the statement a job.
    pub dropped_filter: Option<String>,
    /// The statement's time zone; `None` means UTC.
    pub time_zone: Option<String>,
    /// The selected columns. `None` if they depend on the records.
    pub columns: Option<Vec<String>>,
    /// The columns that the plan has only for ORDER BY.
    pub hidden: Vec<String>,
    /// The columns computed by a division, or by an aggregate that divides, such as AVG.
    quotients: Vec<String>,
    /// True if the SELECT list includes a window bound.
    pub selects_window: bool,
    /// True if the plan's final projection has window bounds in addition to `columns`.
    pub has_added_bounds: bool,
    pub order: Vec<OrderKey>,
    pub limit: Option<usize>,
    pub offset: usize,
    pub bounds: ScanBounds,
    /// The topic that a script inserts into.
    pub target: Option<String>,
    pub is_script: bool,
    /// The schemaless topics whose fields must be sampled to resolve a name or a position.
    pub topics_to_sample: BTreeSet<String>,
    /// The (topic, field) pairs whose absence made the field's name resolve to something else.
    pub substituted: BTreeSet<(String, String)>,
    /// The binder's warnings. The others are omitted, as they concern settings that only jobs have.
    pub warnings: BTreeSet<String>,
    environment: Environment,
}

#[derive(Clone, Debug)]
pub struct OrderKey {
    pub column: String,
    pub is_descending: bool,
    pub nulls_first: bool,
    /// True if the column's declared type is STRING. Set once the plan is known.
    pub is_declared_text: bool,
    /// A position or ALL in ORDER BY that can be resolved to columns only from the plan.
    position: Option<Text>,
}

impl AdHocStatement {
    /// Parses, binds and lowers an ad hoc query. `file` names the statement in errors.
    pub fn read(
        sql: &str,
        file: &str,
        environment: &Environment,
    ) -> Result<AdHocStatement, Diagnostic> {
        let mut text = Text::at_top().with_text(sql.to_owned());
        text.find_parts(sql.chars());
        let read = AdHocStatement::resolved(&text, environment, &Samples::default());
        read.map_err(|refusal| diagnostic(refusal, &text, file))
    }

    /// Reads the statement again, using the sampled fields of its topics.
    pub fn with_fields(&self, fields: &Samples, file: &str) -> Result<AdHocStatement, Diagnostic> {
        let read = AdHocStatement::resolved(&self.written, &self.environment, fields);
        read.map_err(|refusal| diagnostic(refusal, &self.written, file))
    }

    /// The declared column types. A quotient without one is a double, because it is rounded.
    pub fn column_types(&self) -> Vec<(String, DeclaredType)> {
        let scope = match &self.lowered {
            Some(Ok(Read::Nested(planned))) => planned.0.root.typed_scope(false),
            _ => Vec::new(),
        };
        let declared = scope
            .into_iter()
            .take(1)
            .flat_map(|input| input.schema.types);
        let rounded = self
            .quotients
            .iter()
            .map(|name| (name.clone(), DeclaredType::Double));
        declared.chain(rounded).collect()
    }

    fn resolved(
        written: &Text,
        environment: &Environment,
        fields: &Samples,
    ) -> Result<AdHocStatement, Refusal> {
        let (text, dropped_filter) = environment.read(written)?;
        let mut script = text.parse()?;
        let mut targets = script.targets()?;
        if targets.len() > 1 {
            let refusal = Refusal::at(
                written,
                "a query has one result, but the script writes several",
            );
            return Err(refusal.suggest("keep one INSERT INTO, or end the script with SELECT"));
        }
        let mut read = AdHocStatement {
            written: written.clone(),
            target: targets.pop(),
            is_script: script.statements > 1,
            time_zone: text.zone.clone(),
            environment: environment.clone(),
            dropped_filter,
            ..AdHocStatement::default()
        };
        let named = shown(&mut script)
            .map(|it| name_columns(it, &text))
            .transpose()?;
        let meaning = Meaning::default();
        let before = script.settings.warnings.len();
        let mut findings = bind(&mut script, &meaning, Some(fields));
        let warnings = script.settings.warnings.iter().skip(before);
        if let Some(refusal) = warnings.clone().find(|it| it.is_ambiguous) {
            return Err(refusal.clone());
        }
        read.warnings = warnings.map(|it| it.reason.clone()).collect();
        for item in named.iter().flatten() {
            findings.edits.add_alias(&item.expr, &item.name());
        }
        if let Some(query) = shown(&mut script) {
            read.take_tail(query, &text, &mut findings.edits)?;
        }
        (read.job_sql, read.topics_to_sample) =
            (text.edited(&findings.edits).print(), findings.topics);
        let lowering = Lowering::new(&text, &script, &meaning).ad_hoc(environment.is_bounded);
        read.substituted = findings.substituted;
        let mut lowered = lowering.script(&script, read.target.as_deref());
        let mut columns = None;
        if let Ok(Read::Nested(planned)) = &mut lowered {
            planned.0.root.visit_scans(&mut |scan, _| {
                let own = findings
                    .absent
                    .iter()
                    .filter(|(topic, _)| scan.sources.iter().any(|it| it.topic == *topic));
                scan.absent_fields = own.map(|(_, name)| name.clone()).collect();
            });
            read.has_added_bounds = matches!(&planned.0.root.operator, Operator::Project(it)
                if it.columns.iter().any(|it| it.name == WINDOW_COLUMNS[0]));
            let all = read
                .has_positions()
                .then(|| lowering.all_of(&planned.0.root, written));
            columns = all
                .filter(|it| it.rest.is_empty())
                .map(|it| Vec::from_iter(it.columns.into_iter().map(|it| it.name)));
        }
        // With `*`, positions refer to a topic's fields in the order of its records.
        if let Some(topic) = findings.topic_of_star.filter(|_| read.has_positions()) {
            columns = fields.names(&topic).map(|it| it.cloned().collect());
            read.topics_to_sample.insert(topic);
        }
        read.lowered = Some(lowered.and_then(|it| read.resolve_positions(columns).map(|()| it)));
        Ok(read)
    }

    fn has_positions(&self) -> bool {
        self.order.iter().any(|it| it.position.is_some())
    }

    fn resolve_positions(&mut self, columns: Option<Vec<String>>) -> Result<(), Refusal> {
        if let ([key], Some(names)) = (&self.order[..], &columns)
            && key
                .position
                .as_ref()
                .is_some_and(|it| it.text.eq_ignore_ascii_case("ALL"))
        {
            let keys = names.iter().cloned().map(|column| OrderKey {
                column,
                position: None,
                ..key.clone()
            });
            self.order = keys.collect();
        }
        for key in &mut self.order {
            let Some(number) = &key.position else {
                continue;
            };
            let names = columns
                .as_ref()
                .ok_or_else(|| Refusal::at(number, NO_POSITIONS).suggest("name the column"))?;
            let at = number
                .text
                .parse::<usize>()
                .ok()
                .and_then(|it| it.checked_sub(1));
            let name =
                at.and_then(|at| names.iter().filter(|it| !self.hidden.contains(it)).nth(at));
            key.column.clone_from(name.ok_or_else(|| {
                Refusal::at(number, format!("SELECT has no column {}", number.text))
            })?);
        }
        Ok(())
    }

    /// Moves ORDER BY, LIMIT and OFFSET from a bound query to `self`, and records its columns.
    fn take_tail(
        &mut self,
        query: &mut Query,
        text: &SqlText,
        edits: &mut Edits,
    ) -> Result<(), Refusal> {
        let mut tail = query.tail_mut().map(std::mem::take).unwrap_or_default();
        self.limit = whole_number(tail.limit.as_ref(), "LIMIT")?;
        self.offset = whole_number(tail.offset.as_ref(), "OFFSET")?.unwrap_or(0);
        if let (Body::Select(select), false) = (&query.body, self.is_script) {
            self.bounds = scan_bounds(select, text.zone.as_deref());
        }
        let is_single = query.operands_mut().len() == 1;
        self.dropped = match (&tail.order_by[..], self.limit, self.offset) {
            (_, _, 1..) => Some("ORDER BY, LIMIT and OFFSET"),
            ([], Some(_), _) => Some("LIMIT"),
            ([_, ..], None, _) => Some("ORDER BY"),
            ([_, ..], ..) if !is_single => Some("ORDER BY and LIMIT"),
            _ => None,
        };
        let mut select = first_select(query)?;
        if let Some(select) = &mut select {
            self.columns = select
                .star()
                .is_none()
                .then(|| select.items().map(Item::name).collect());
            self.quotients = select
                .items()
                .filter(|it| it.expr.nodes().any(divides))
                .map(Item::name)
                .collect();
            let has_bound = |it: &Item| {
                it.expr.nodes().any(|it| window_column(it).is_some())
                    || WINDOW_COLUMNS.contains(&&*it.name())
            };
            self.selects_window = select.items().any(has_bound);
            write_out_positions(select, edits);
            // Keep ORDER BY in `job_sql`, because DISTINCT ON uses it to choose each key's row.
            if is_single && select.distinct_on.is_some() {
                tail.span.start = tail.order_end;
            }
        }
        if self.dropped.is_some() {
            edits.replace(tail.span.clone(), &[]);
        }
        let taken = text.names(&(0..0));
        for key in &tail.order_by {
            let (value, (is_descending, nulls_first)) = (key.operand(), key.direction());
            let position = value.number().and_then(|it| it.parse::<usize>().ok());
            let star = select
                .as_ref()
                .map_or(Some(0), |it| it.star().map(|it| it.0));
            let (column, position) = match position.zip(star) {
                _ if *value.binding() == Binding::AllOutputs => (String::new(), Some(value.text())),
                Some((position, star)) if position > star => (String::new(), Some(value.text())),
                _ => (
                    self.order_column(value, select.as_deref_mut(), is_single, &taken)?,
                    None,
                ),
            };
            self.order.push(OrderKey {
                column,
                is_descending,
                nulls_first,
                is_declared_text: false,
                position,
            });
        }
        Ok(())
    }

    /// Returns the column for an ORDER BY key. A key that is not selected is added as a hidden
    /// column, with a name that is not in `taken`.
    fn order_column(
        &mut self,
        key: &Expr,
        select: Option<&mut Select>,
        is_single: bool,
        taken: &BTreeSet<String>,
    ) -> Result<String, Refusal> {
        let (value, items) = (
            key.unnested(),
            Vec::from_iter(select.iter().flat_map(|it| it.items())),
        );
        let find = |is_meant: &dyn Fn(&Item) -> bool| {
            items.iter().find(|it| is_meant(it)).map(|it| it.name())
        };
        if let Some(number) = key.number() {
            let name = find(&|it| number.parse() == Ok(it.position + 1))
                .filter(|it| !self.hidden.contains(it));
            return name.ok_or_else(|| key.refuse(format!("SELECT has no column {number}")));
        }
        let named = find(&|it| {
            value.name().is_some_and(|name| {
                it.name() == name || *value.binding() == Binding::Alias(it.position)
            })
        });
        // Prefer the column itself to a member that merely has the same name.
        let is_column =
            |it: &Item| is_single && value.name().is_some() && it.expr.is_equivalent(value);
        let named = find(&is_column).or(named);
        let field = value.is_column().then(|| value.as_field());
        let is_same = |it: &Item| {
            if is_single {
                it.expr.is_equivalent(value)
            } else {
                it.expr.is_spelled_as(value)
            }
        };
        match (
            named.or_else(|| find(&is_same)),
            select,
            field.as_ref().and_then(Expr::name),
        ) {
            (Some(name), ..) => Ok(name),
            (None, Some(select), _) if is_single && !select.is_distinct => {
                let mut names = (0..).map(|number| format!("order_key_{number}"));
                let name = names
                    .find(|it| !taken.contains(it) && !self.hidden.contains(it))
                    .unwrap_or_default();
                select.add_item(key.clone(), Some(&name));
                self.hidden.push(name.clone());
                Ok(name)
            }
            (None, _, Some(name)) if self.columns.is_none() => Ok(name.to_owned()),
            _ => Err(key
                .refuse("ORDER BY takes only selected columns here")
                .suggest("add it to SELECT")),
        }
    }
}

/// The script's query, if its results are displayed rather than inserted into a topic.
fn shown(script: &mut Script) -> Option<&mut Query> {
    script
        .queries
        .first_mut()
        .filter(|it| it.target.is_none())
        .map(|it| &mut it.query)
}

fn diagnostic(refusal: Refusal, sql: &Text, file: &str) -> Diagnostic {
    Diagnostic {
        file: file.to_owned(),
        line: refusal.line,
        column: refusal.column,
        field: String::new(),
        reason: refusal.reason,
        suggestion: refusal.suggestion.or_else(|| advice_on_slashes(sql)),
    }
}
