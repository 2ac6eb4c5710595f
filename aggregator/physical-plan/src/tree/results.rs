//! Compiles the root of a tree that writes records: their values, keys and timestamps.
//!
//! | | flat query | nested query |
//! |---|---|---|
//! | no columns named | the record itself; joined ones by their names | the fields of all records |
//! | key of a join | the first key of its streams' records | the key of the left record |
//! | window join | adds the window's bounds; the later record's time | the window's time |
//! | partition without state | that of the source record | by the key |

use std::sync::Arc;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::naming::{JOIN_WINDOW_COLUMNS, Origin};
use streamgauge_formats::encode::ColumnType;
use streamgauge_formats::format::Format;
use streamgauge_logical_plan::declaration::{JoinKind, Within};
use streamgauge_logical_plan::expression::{NamedScalar, Scalar};
use streamgauge_logical_plan::logical::{
    self, ChangelogMode, LogicalPlan, Operator, Project, Relation,
};

use super::compile::{Compiler, Need, Slots, Stream, Wanted};
use super::{Calc, Kind, Output};
use crate::events::{Conditions, FlowCompiler, Selection};
use crate::plan::formats::column_type_of;
use crate::row_id::{ROW_ID, ROW_TIME};

impl Compiler<'_> {
    pub(super) fn results(&mut self, plan: &LogicalPlan) {
        let (Operator::Project(project), [input]) = (&plan.root.operator, &plan.root.inputs[..])
        else {
            return self.sink(plan);
        };
        let (condition, below) = match &input.operator {
            Operator::Filter(condition) => (Some(condition), &input.inputs[0]),
            _ => (None, input),
        };
        let scan = match &below.operator {
            Operator::Scan(scan) if self.can_select(plan, project, scan) => Some(scan),
            _ if self.tree.is_flat => None,
            _ => return self.sink(plan),
        };
        let mut slots = self.slots_over(input);
        let Some(scan) = scan else {
            let selection = self.selection(plan, project, &mut slots);
            return self.joined_records(input, selection, slots);
        };
        let filter = condition.map_or_else(Vec::new, |it| self.conditions(it, &mut slots.0).0);
        let selection = self.selection(plan, project, &mut slots);
        let known = self.diagnostics.clone();
        let rows = self.scan(below, scan, None, &slots.wanted(), Need::default());
        // Report an error only once for a selected computed column that is also the event time.
        let is_new = |it: &Diagnostic| known.iter().all(|old| !old.reason.ends_with(&it.reason));
        self.diagnostics
            .retain(|it| it.field != "time.field" || is_new(it));
        for input in &mut self.tree.inputs {
            input.filter = Conditions(filter.clone());
        }
        self.add(Kind::Sink { updates: false }, slots.names(), rows);
        self.tree.selection = Some(selection);
    }

    /// True if a scan can compute the results of a projection right above it.
    fn can_select(&self, plan: &LogicalPlan, project: &Project, scan: &logical::Scan) -> bool {
        let is_selected = |name: &String| project.columns.iter().any(|it| it.name == *name);
        let is_json = scan.sources.iter().all(|it| it.format == Format::Json);
        let is_record = project.columns.is_empty() && project.omitted.is_empty();
        let has_one_form = project.rest.is_empty() || is_record && is_json;
        self.tree.is_flat
            || !self.tree.has_legacy_planner
                && scan.changelog == ChangelogMode::Append
                && has_one_form
                && !plan.has_raw_key
                && plan.key.iter().all(is_selected)
    }

    fn selection(&mut self, plan: &LogicalPlan, project: &Project, slots: &mut Slots) -> Selection {
        let mut compiler = FlowCompiler::new(self.declaration, &mut slots.0, &mut self.diagnostics);
        let select = &project.columns;
        let selected = |name: &String| select.iter().find(|it| it.name == *name);
        let key: Vec<NamedScalar> = match self.tree.is_flat {
            true => compiler.key_columns(),
            false => plan.key.iter().filter_map(selected).cloned().collect(),
        };
        let selection = Selection::compile(select, &key, &mut compiler);
        (self.tree.columns, self.tree.selection_lines) = (selection.columns(), compiler.lines);
        selection
    }

    /// Adds the sink of a flat query with joins.
    fn joined_records(&mut self, input: &Relation, selection: Selection, mut slots: Slots) {
        let key = match selection.key.is_empty() {
            true => Output::FirstKey(selection.record_keys),
            false => Output::Record(selection.key),
        };
        let calc = Calc {
            outputs: vec![Output::Record(selection.value), key],
            time: self.record_times(&mut slots),
            ..Calc::default()
        };
        let rows = self.relation(input, &slots.wanted(), Need::ordered());
        let mut rows = self.add_over_join(Kind::Calc(Arc::new(calc)), slots.names(), rows);
        if self.tree.join_windows.is_some() {
            // Sort the results, so that they are written in event time order, as for other joins.
            rows = self.add(Kind::Sort(Arc::default()), vec![String::new(); 2], rows);
            self.release_undelayed(&rows);
        }
        let mut joins = self.declaration.join.iter();
        if joins.any(|join| join.within == Within::SameWindow && join.kind != JoinKind::Inner) {
            // Delay by a window: an outer join emits an unmatched record only at the window's end.
            rows.delay_ms = rows.delay_ms.saturating_add(self.join_window_ms());
        }
        self.add(Kind::Sink { updates: false }, vec![String::new(); 2], rows);
    }

    /// Adds an operator that reads its rows by slot. It replaces a projection below it that only
    /// rearranges a join's columns, which saves a copy of each row and lets a dead letter show all
    /// columns.
    pub fn add_over_join(&mut self, kind: Kind, mut names: Vec<String>, rows: Stream) -> Stream {
        let last = self.tree.nodes.len().wrapping_sub(1);
        let is_replaceable = rows.nodes == [last] && rows.scans.is_empty();
        let below = self
            .tree
            .nodes
            .last_mut()
            .filter(|_| is_replaceable && !self.tree.has_legacy_planner);
        let Some((copied, below)) = below.and_then(|it| Some((it.kind.copied_slots()?, it))) else {
            return self.add(kind, names, rows);
        };
        for slot in &mut below.slots[0] {
            *slot = copied.iter().position(|it| it == slot).unwrap_or_else(|| {
                names.push(below.names[*slot].clone());
                names.len() - 1
            });
        }
        (below.functions, below.place) = (kind.functions(), None);
        (below.kind, below.names, below.delay_ms) = (kind, names, rows.delay_ms);
        rows
    }

    fn sink(&mut self, plan: &LogicalPlan) {
        let (root, updates) = (&plan.root, self.tree.updates);
        let (input, mut slots, value) = match (&root.operator, &root.inputs[..]) {
            (Operator::Project(project), [input]) if plan.has_named_records => {
                let (mut slots, mut members) = (self.slots_over(input), Vec::new());
                for NamedScalar { name, expression } in &project.columns {
                    members.push((name.clone(), self.output(&mut slots, "select", expression)));
                }
                for (at, it) in input.scope().into_iter().enumerate() {
                    members.push((it.name, slots.column((at, Origin::Path(Vec::new())))));
                }
                (input, slots, Output::object(members))
            }
            (Operator::Project(project), [input]) if !plan.key_values.is_empty() => {
                let mut slots = self.slots_over(input);
                let value = self.projected(input, project, &[], &mut slots);
                (input, slots, value)
            }
            _ => {
                let mut slots = self.slots_over(root);
                let value = slots.column((0, Origin::Path(Vec::new())));
                (root, slots, value)
            }
        };
        let mut values = plan.key_values.iter().cloned();
        let mut member = |name: &String| {
            let column = (values.next()).unwrap_or_else(|| Scalar::column(&root.place, &[name]));
            (name.clone(), self.output(&mut slots, "key", &column))
        };
        let key = match plan.key.as_slice() {
            names if plan.has_row_ids() => {
                let mut members = Vec::from_iter(names.iter().map(&mut member));
                if members.is_empty() {
                    members.push(("key".to_owned(), slots.column((0, Origin::RawKey))));
                }
                members.push((ROW_TIME.to_owned(), Output::Time));
                members.push((ROW_ID.to_owned(), slots.column((0, Origin::RowKey))));
                Output::object(members)
            }
            [] if updates => slots.column((0, Origin::RowKey)),
            [] => slots.column((0, Origin::RawKey)),
            [only] if plan.has_raw_key => member(only).1,
            names => Output::object(names.iter().map(&mut member).collect::<Vec<_>>()),
        };
        let rows = self.relation(input, &slots.wanted(), Need::ordered());
        let mut rows = self.calc(rows, &slots, 0, vec![value, key]);
        // Not with a window or a TTL: expired rows are never retracted, so they would accumulate.
        let keeps_rows =
            self.tree.has_unbounded_state() && self.declaration.forget_after_ms.is_none();
        if updates && !plan.key.is_empty() && keeps_rows && !plan.has_revised_rows {
            rows = self.materialize_upserts(rows);
        }
        self.add(Kind::Sink { updates }, vec![String::new(); 2], rows);
        if let Operator::Project(project) = &root.operator
            && project.rest.is_empty()
        {
            let mut scratch = self.slots_over(&root.inputs[0]).0;
            self.tree
                .columns
                .extend(project.columns.iter().map(|column| {
                    let compiled = column.expression.compile(&mut scratch);
                    let kind = compiled.map_or(ColumnType::Any, |it| column_type_of(&it));
                    (column.name.clone(), kind)
                }));
        }
    }

    /// Like [`Compiler::relation`], but the rows of a `same window` join get the time of their
    /// latest record instead of the window's time.
    pub fn at_record_time(&mut self, input: &Relation, wanted: &[Wanted], need: Need) -> Stream {
        if self.tree.join_windows.is_none() {
            return self.relation(input, wanted, need);
        }
        let (mut slots, mut calc) = self.copying(input, wanted);
        calc.time = self.record_times(&mut slots);
        let rows = self.relation(input, &slots.wanted(), need);
        self.add(Kind::Calc(Arc::new(calc)), slots.names(), rows)
    }

    /// Compiles a lookup in a query with `same window` joins. The lookup uses the times from
    /// [`Compiler::at_record_time`], and its output rows get the window's time back.
    pub fn look_up_in_window(
        &mut self,
        relation: &Relation,
        join: &logical::Join,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let (mut slots, mut calc) = self.copying(relation, wanted);
        calc.time = vec![slots.slot((0, Origin::named(JOIN_WINDOW_COLUMNS[2])))];
        let rows = self.join(relation, join, &slots.wanted(), need);
        // Delay the lookup, so that it keeps versions for records that an outer join emits late.
        let kept_ms = self.join_window_ms();
        let mut nodes = self.tree.nodes.iter_mut().rev();
        if let Some(lookup) = nodes.find(|node| !matches!(node.kind, Kind::Calc(_))) {
            lookup.delay_ms = lookup.delay_ms.saturating_add(kept_ms);
        }
        self.add(Kind::Calc(Arc::new(calc)), slots.names(), rows)
    }

    fn copying(&self, relation: &Relation, wanted: &[Wanted]) -> (Slots, Calc) {
        let mut slots = self.slots_over(relation);
        let calc = Calc {
            outputs: wanted.iter().map(|it| slots.column(it.clone())).collect(),
            ..Calc::default()
        };
        (slots, calc)
    }

    /// The slots with each stream record's event time, for rows that carry their window's time.
    fn record_times(&self, slots: &mut Slots) -> Vec<usize> {
        let inputs = slots.0.naming.inputs.iter().enumerate();
        let windowed = inputs.filter(|(_, input)| input.schema.has_join_window);
        let columns = Vec::from_iter(windowed.map(|(number, _)| (number, Origin::EventTime)));
        columns.into_iter().map(|it| slots.slot(it)).collect()
    }

    fn join_window_ms(&self) -> i64 {
        self.tree
            .join_windows
            .as_ref()
            .map_or(0, WindowAssigner::reach_ms)
    }
}

impl Need {
    fn ordered() -> Need {
        Need {
            is_ordered: true,
            ..Need::default()
        }
    }
}

impl Kind {
    /// The slot that each output copies, if the operator does nothing else.
    fn copied_slots(&self) -> Option<Vec<usize>> {
        let Kind::Calc(calc) = self else {
            return None;
        };
        let slots = calc.outputs.iter().map(|output| match output {
            Output::Column(slot) => Some(*slot),
            _ => None,
        });
        let slots: Vec<usize> = slots.collect::<Option<_>>()?;
        let is_unique = |(at, slot)| !slots[..at].contains(slot);
        let only_copies = calc.filter.is_empty() && calc.time.is_empty();
        (only_copies && slots.iter().enumerate().all(is_unique)).then_some(slots)
    }
}
