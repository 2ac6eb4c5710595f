//! Derives the key and the time of the output rows of each operator with one input.

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_formats::decode::naming::{FlowColumn, Naming};
use streamgauge_formats::decode::{PathStep, Projection};

use super::{Context, Key, KeyPart, Lineage, ROLES, RowKind, Rows, Upstream, member, role_named};
use crate::logical::formula::{AggregatedRows, Formula};
use crate::logical::{
    Aggregate, ChangelogMode, ColumnRef, Firing, Match, NamedScalar, Operator, Over, Rank,
    RankFunction, Relation, Role, Scan, ScanTime, WINDOW_COLUMNS,
};

const NO_KEY: &str = "its rows have no key, such as that of GROUP BY or PARTITION BY";
const NO_WINDOW: &str = "its rows come from a table, and have no time; help: give the aggregation \
                         a window, or put the rules and charts on a job that ends with GROUP BY";
const NOT_PER_WINDOW: &str = "it ranks the rows of all times together; help: rank the results of a \
                              window, and add window_start and window_end to PARTITION BY";

impl Relation {
    /// Derives the key and the time of this relation's rows. An error explains why they have no
    /// time.
    pub fn rows(&self, context: &Context<'_>) -> Result<Rows, &'static str> {
        let below = || self.inputs[0].rows(context);
        Ok(match &self.operator {
            Operator::Scan(scan) => self.scanned(scan, (context.upstream)(scan))?,
            Operator::Project(project) => self.projected(&project.columns, below()?, context),
            Operator::Fill(_) => below()?,
            Operator::TemporalFilter(_) => return Err(NO_WINDOW),
            Operator::Filter(_) | Operator::FirstSeen(_) => Rows {
                is_complete: false,
                are_samples: false,
                ..below()?
            },
            Operator::Sort(_) => Rows {
                follows_watermark: true,
                ..below()?
            },
            Operator::Timed(_) => below()?.at_any_time(),
            Operator::Unnest(_) => below()?.multiplied(),
            Operator::Windows(window) => {
                let mut rows = below()?.at_any_time();
                rows.set_windows(self, window.assigner(), self.window_columns());
                if self.window_columns() != WINDOW_COLUMNS {
                    // The rows of a flat window join keep their records' times, not the window's.
                    rows.windows = None;
                }
                rows
            }
            Operator::Union => self.united(context)?,
            Operator::Join(join) => self.joined(join, context)?,
            Operator::Aggregate(aggregate) => self.aggregated(aggregate, context)?,
            Operator::Match(found) => self.matched(found),
            Operator::Rank(rank) => self.ranks(rank, below()?)?,
            Operator::Over(over) => self.partitioned(over, below()?),
        })
    }

    fn scanned(&self, scan: &Scan, upstream: Option<Upstream>) -> Result<Rows, &'static str> {
        if scan.changelog != ChangelogMode::Append && !scan.has_results {
            return Err(NO_WINDOW);
        }
        let mut rows = Rows::new(Key::Missing(NO_KEY));
        if let Some(ScanTime::Event(time)) = &scan.time {
            let field = time.field.iter().cloned();
            rows.times.extend(field.map(|it| self.lineage_of(&it)));
        }
        let Some(Upstream { series, keeps_time }) = upstream else {
            return Ok(rows);
        };
        let parts = Vec::from_iter(series.key.iter().map(|(name, path)| KeyPart {
            name: name.clone(),
            columns: vec![self.named(name)],
            path: path.clone(),
        }));
        rows.key = match series.is_unique {
            true => Key::Unique(parts),
            false => Key::Shared(parts),
        };
        for ((name, call), mut formula) in series.values.into_iter().zip(series.formulas) {
            let column = self.named(&name);
            formula.read_by(std::ptr::from_ref(self).addr());
            rows.formulas.push((column.clone(), formula));
            rows.aggregates.extend(call.map(|it| (column.clone(), it)));
            rows.fields.push((name, column));
        }
        rows.set_windows(self, series.windows, WINDOW_COLUMNS);
        (rows.window_in_key, rows.is_complete) = (series.window_in_key, series.is_complete);
        rows.follows_watermark = keeps_time;
        rows.are_samples = series.kind == RowKind::Sample;
        Ok(if keeps_time { rows } else { rows.at_any_time() })
    }

    fn projected(&self, columns: &[NamedScalar], mut rows: Rows, context: &Context<'_>) -> Rows {
        if rows.formulas.is_empty() {
            return rows;
        }
        let mut projection = self.projection_of_input(context);
        for NamedScalar { name, expression } in columns {
            let Ok(compiled) = expression.compile(&mut projection) else {
                continue;
            };
            let field = |slot: usize| match projection.naming.columns.iter().flatten().nth(slot) {
                Some(FlowColumn::Of(input, origin)) => {
                    rows.formula(&self.inputs[0].lineage(&ColumnRef::Of(*input, origin.clone())))
                }
                _ => Formula::Unknown,
            };
            let formula = Formula::of(&compiled.node, &field);
            rows.formulas.push((self.named(name), formula));
        }
        rows
    }

    fn projection_of_input(&self, context: &Context<'_>) -> Projection {
        Projection::with_naming(Naming {
            has_legacy_planner: context.has_legacy_planner,
            ..Naming::of_scope(self.inputs[0].typed_scope(context.has_legacy_planner))
        })
    }

    fn united(&self, context: &Context<'_>) -> Result<Rows, &'static str> {
        let parts = self.inputs.iter().map(|part| part.rows(context));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        let mut rows = Rows::new(Key::Missing("the parts of UNION ALL have no common key"));
        rows.follows_watermark = parts.iter().all(|part| part.follows_watermark);
        let windows = parts.first().and_then(|part| part.windows.clone());
        if parts.iter().all(|part| part.windows == windows) {
            rows.set_windows(self, windows, WINDOW_COLUMNS);
        }
        Ok(rows)
    }

    fn aggregated(&self, of: &Aggregate, context: &Context<'_>) -> Result<Rows, &'static str> {
        let mut rows = Rows::new(Key::Missing(NO_KEY));
        let groups = of.group_by.iter().map(|it| KeyPart {
            name: it.name.clone(),
            columns: vec![self.named(&it.name)],
            path: member(&it.name),
        });
        let mut groups = Vec::from_iter(groups);
        if let Some(window) = &of.window {
            rows.set_windows(self, window.assigner(), WINDOW_COLUMNS);
            rows.window_in_key = Some((member(WINDOW_COLUMNS[1]), Role::WindowEnd));
            rows.is_complete = true;
        } else if of.firing != Firing::Continuous {
            let below = self.inputs[0].rows(context)?;
            (rows.windows, rows.bounds, rows.times) = (below.windows, below.bounds, below.times);
            rows.window_in_key = rows.take_window(&mut groups);
            rows.is_complete = true;
        } else {
            return Err(NO_WINDOW);
        }
        let mut projection = self.projection_of_input(context);
        let aggregated = AggregatedRows {
            path: vec![std::ptr::from_ref(self).addr()],
            group_columns: groups.len(),
            are_of_window: of.window.is_none(),
        };
        let formulas = (context.formulas)(of, &mut self.projection_of_input(context), &aggregated);
        let columns = of.columns.iter().map(|it| self.named(&it.name));
        rows.formulas.extend(columns.zip(formulas));
        for NamedScalar { name, expression } in &of.columns {
            let column = self.named(name);
            if let Some(role) = role_named(&expression.text) {
                rows.times.push(column.clone());
                rows.bounds.push((column, role));
            } else if let Ok(call) = expression.compile_aggregate(&mut projection) {
                rows.aggregates.push((column, call));
            }
        }
        (rows.key, rows.follows_watermark) = (Key::Unique(groups), true);
        rows.is_complete &= of.having.is_none();
        Ok(rows)
    }

    fn matched(&self, found: &Match) -> Rows {
        let parts = found.by.iter().map(|by| {
            let texts = [&by.name, &by.expression.text];
            let columns = found.columns.iter();
            let columns = columns.filter(|it| texts.contains(&&it.expression.text));
            KeyPart {
                name: by.name.clone(),
                columns: columns.map(|it| self.named(&it.name)).collect(),
                path: Vec::new(),
            }
        });
        Rows {
            follows_watermark: true,
            ..Rows::new(Key::Shared(parts.collect()))
        }
    }

    fn ranks(&self, rank: &Rank, mut rows: Rows) -> Result<Rows, &'static str> {
        let mut parts = self.partition(&rank.partition_by);
        let window_in_key = rows.take_window(&mut parts).ok_or(NOT_PER_WINDOW)?;
        rows.follows_watermark |= rank.firing != Firing::Continuous;
        rows.is_complete = false;
        if rank.function != RankFunction::RowNumber {
            rows.nest_key("row");
            rows.window_in_key = Some(window_in_key);
            if let Key::Unique(own) = &mut rows.key {
                // A revision that moves a row to another partition changes the record's key.
                let is_new = |part: &KeyPart| own.iter().all(|it| !it.is_same(part));
                parts.retain(is_new);
                own.extend(parts);
            }
            return Ok(rows);
        }
        if rank.firing == Firing::Final && matches!(rows.key, Key::Unique(_)) {
            return Ok(rows);
        }
        // The key includes the rank: a revision overwrites a rank without naming its previous row.
        if rank.limit != Some(1) {
            let is_taken = rank.partition_by.iter().any(|it| it.name == "rank");
            parts.push(KeyPart {
                name: match self.internal_names().contains(&rank.column) {
                    true => "ROW_NUMBER()".to_owned(),
                    false => rank.column.clone(),
                },
                columns: vec![self.named(&rank.column)],
                path: member(if is_taken { "row_number" } else { "rank" }),
            });
        }
        (rows.key, rows.window_in_key) = (Key::Unique(parts), Some(window_in_key));
        Ok(rows)
    }

    fn partitioned(&self, over: &Over, mut rows: Rows) -> Rows {
        if over.numbers_copies() {
            return rows;
        }
        let mut parts = self.partition(&over.partition_by);
        rows.take_window(&mut parts);
        rows.are_samples = true;
        rows.follows_watermark |= over.firing.is_some_and(|it| it != Firing::Continuous);
        match &mut rows.key {
            Key::Unique(_) => {}
            Key::Shared(own) => {
                parts.retain(|part| own.iter().all(|it| !it.is_same(part)));
                own.extend(parts);
            }
            Key::Missing(_) | Key::Joined(_) => rows.key = Key::Shared(parts),
        }
        match over.waits_for_successors() {
            true => rows.at_any_time(),
            false => rows,
        }
    }

    fn partition(&self, columns: &[NamedScalar]) -> Vec<KeyPart> {
        Vec::from_iter(columns.iter().map(|column| {
            let resolved = ColumnRef::of(&column.expression);
            KeyPart {
                name: resolved
                    .name()
                    .unwrap_or(&column.expression.text)
                    .to_owned(),
                columns: vec![self.inputs[0].lineage(&resolved)],
                path: member(&column.name),
            }
        }))
    }
}

impl Rows {
    fn new(key: Key) -> Rows {
        Rows {
            key,
            windows: None,
            bounds: Vec::new(),
            window_in_key: None,
            follows_watermark: false,
            is_complete: false,
            are_samples: false,
            aggregates: Vec::new(),
            formulas: Vec::new(),
            fields: Vec::new(),
            times: Vec::new(),
        }
    }

    fn set_windows(&mut self, of: &Relation, windows: Option<WindowAssigner>, names: [&str; 3]) {
        let bounds = names.map(|name| of.named(name));
        self.times.extend(bounds.clone());
        self.bounds = Vec::from_iter(bounds.into_iter().zip(ROLES));
        self.windows = windows;
    }

    /// Removes the window bounds from a key. Returns the path and role of one that identifies the
    /// window: its end or its time.
    fn take_window(&self, parts: &mut Vec<KeyPart>) -> Option<(Vec<PathStep>, Role)> {
        let role = |part: &KeyPart| part.columns.iter().find_map(|it| self.role(it));
        let bounds = Vec::from_iter(
            parts
                .iter()
                .filter_map(|it| Some((it.path.clone(), role(it)?))),
        );
        parts.retain(|part| role(part).is_none());
        bounds.into_iter().find(|it| it.1 != Role::WindowStart)
    }

    /// The properties of the rows after an operator that may emit each row several times.
    pub(super) fn multiplied(mut self) -> Rows {
        if let Key::Unique(parts) = self.key {
            self.key = Key::Shared(parts);
        }
        self.is_complete = false;
        self
    }

    /// The properties of the rows after an operator whose output times are not window times.
    pub(super) fn at_any_time(self) -> Rows {
        Rows {
            windows: None,
            bounds: Vec::new(),
            window_in_key: None,
            aggregates: Vec::new(),
            formulas: Vec::new(),
            ..self.multiplied()
        }
    }

    /// Nests the record key of each row under the member `name` of an enclosing key.
    pub(super) fn nest_key(&mut self, name: &str) {
        let parts = match &mut self.key {
            Key::Missing(_) => &mut [][..],
            Key::Joined(parts) | Key::Shared(parts) | Key::Unique(parts) => &mut parts[..],
        };
        let paths = parts.iter_mut().map(|part| &mut part.path);
        for path in paths.chain(self.window_in_key.iter_mut().map(|it| &mut it.0)) {
            path.insert(0, PathStep::Field(name.to_owned()));
        }
    }
}

impl KeyPart {
    pub(super) fn is_same(&self, other: &KeyPart) -> bool {
        self.columns.iter().any(|it| other.has(it))
    }

    pub(super) fn has(&self, column: &Lineage) -> bool {
        self.columns.contains(column)
    }
}
