//! Compiles the stateless operators.

use std::sync::Arc;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::{FlowColumn, Origin};
use streamgauge_formats::decode::{PathStep, path_text};
use streamgauge_logical_plan::declaration::{Text, Window};
use streamgauge_logical_plan::expression::OUTER_VALUE;
use streamgauge_logical_plan::expression::naming::computed_column;
use streamgauge_logical_plan::logical::{
    self, ColumnRef, Project, Relation, Scalar, WINDOW_COLUMNS, names_in,
};

use super::compile::{Compiler, Need, Slots, Stream, Wanted, position_among};
use super::{Calc, Elements, Kind, Lateness, OVERLAP_MAX, Output, Unnest, Unnested, Windows};

impl Compiler<'_> {
    pub fn filter(
        &mut self,
        input: &Relation,
        condition: &Scalar,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        let outputs = wanted
            .iter()
            .map(|column| slots.column(column.clone()))
            .collect();
        let filter = self.conditions(condition, &mut slots.0);
        let rows = self.relation(input, &slots.wanted(), need);
        let calc = Calc {
            filter,
            outputs,
            time: Vec::new(),
        };
        self.add(Kind::Calc(Arc::new(calc)), slots.names(), rows)
    }

    pub fn project(
        &mut self,
        input: &Relation,
        project: &Project,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        // Compile every column, so that errors in unused columns are reported too.
        let mut unused = Slots(slots.0.clone());
        for (at, column) in project.columns.iter().enumerate() {
            self.column(&mut unused, column);
            if project.columns[..at]
                .iter()
                .any(|other| other.name == column.name)
            {
                self.diagnostics.push(Diagnostic {
                    suggestion: Some(column.to_column().advice_on_clash()),
                    ..self.declaration.diagnostic(
                        &column.expression,
                        "select",
                        format!("the column '{}' is named twice", column.name),
                    )
                });
            }
        }
        let outputs = wanted.iter().map(|(_, origin)| match origin {
            Origin::Path(path) => self.projected(input, project, path, &mut slots),
            other => slots.column((0, other.clone())),
        });
        let outputs = outputs.collect();
        let rows = self.relation(input, &slots.wanted(), need);
        self.calc(rows, &slots, 0, outputs)
    }

    pub(super) fn projected(
        &mut self,
        input: &Relation,
        project: &Project,
        path: &[PathStep],
        slots: &mut Slots,
    ) -> Output {
        let of_rest =
            |slots: &mut Slots, rest: usize| slots.column((rest, Origin::Path(path.to_vec())));
        let Some((first, below)) = path.split_first() else {
            if let ([], [only]) = (&project.columns[..], &project.rest[..])
                && project.omitted.is_empty()
            {
                return of_rest(slots, *only);
            }
            let rest = project
                .rest
                .iter()
                .map(|rest| of_rest(slots, *rest))
                .collect();
            let omitted = project
                .omitted
                .iter()
                .map(|it| (it.clone(), Output::Omitted));
            // Hide the outer values that decorrelation passes through a subquery's projections.
            let hides_outer =
                self.declaration.state_format.binds_names() && !project.rest.is_empty();
            let members = project
                .columns
                .iter()
                .filter(|it| !(hides_outer && it.name.starts_with(OUTER_VALUE)));
            let members = members.map(|column| (column.name.clone(), self.column(slots, column)));
            return Output::Object {
                rest,
                members: members.chain(omitted).collect(),
            };
        };
        let mut columns = project.columns.iter();
        let Some(column) =
            columns.find(|it| matches!(first, PathStep::Field(name) if *name == it.name))
        else {
            return match project.rest.as_slice() {
                _ if project.omits(path) => {
                    let reason = format!("* EXCEPT has left out '{}'", path_text(path));
                    self.refuse(&input.place, "select", reason);
                    Output::Constant(Value::Null)
                }
                [] => of_rest(slots, 0),
                [only] => of_rest(slots, *only),
                _ => {
                    let reason = format!(
                        "'{}' may be a field of several joined topics; help: name the columns in \
                         place of *",
                        path_text(path)
                    );
                    self.refuse(&input.place, "select", reason);
                    Output::Constant(Value::Null)
                }
            };
        };
        match ColumnRef::of(&column.expression) {
            ColumnRef::Of(number, Origin::Path(base))
                if computed_column(
                    &slots.0.naming,
                    &FlowColumn::Of(number, Origin::Path(base.clone())),
                )
                .is_none() =>
            {
                slots.column((number, Origin::Path([&base, below].concat())))
            }
            _ => self.column(slots, column).part(below),
        }
    }

    pub fn unnest(
        &mut self,
        relation: &Relation,
        unnest: &logical::Unnest,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let input = &relation.inputs[0];
        let (mut slots, element) = (self.slots_over(input), input.scope().len());
        self.note_unnested(relation, unnest, wanted, element);
        let ordinal = || Output::Added(unnest.columns.len().max(1));
        let outputs = wanted.iter().map(|column| match column {
            (_, Origin::RowKey) => Output::object([
                ("row", slots.column((0, Origin::RowKey))),
                ("element", ordinal()),
            ]),
            (number, Origin::Path(path)) if *number == element => {
                let is = |name: &String| path.first() == Some(&PathStep::Field(name.clone()));
                match unnest.columns.iter().position(is) {
                    _ if unnest.ordinality.as_ref().is_some_and(is) => ordinal(),
                    Some(at) => Output::Added(at).part(&path[1..]),
                    None => Output::Added(0).part(path),
                }
            }
            (number, origin) => slots.column(((*number).min(element - 1), origin.clone())),
        });
        let outputs = outputs.collect();
        let kept = Slots(slots.0.clone());
        let compiled = Unnest {
            elements: self.elements(unnest, &mut slots),
            names: unnest.columns.clone(),
            is_outer: unnest.is_outer,
            kept: kept.wanted().len(),
        };
        let waits = need.waits || matches!(compiled.elements, Elements::Watermark);
        let rows = self.relation(input, &slots.wanted(), Need { waits, ..need });
        let rows = self.add(Kind::Unnest(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &kept, unnest.columns.len().max(1) + 1, outputs)
    }

    /// Records an UNNEST for later warnings. `element` is the index of the input that it adds.
    fn note_unnested(
        &mut self,
        relation: &Relation,
        unnest: &logical::Unnest,
        wanted: &[Wanted],
        element: usize,
    ) {
        let read = wanted.iter().filter_map(|column| match column {
            (number, Origin::Path(path)) if *number == element => {
                Some(Vec::from_iter(names_in(unnest.path_in_element(path))).join("."))
            }
            _ => None,
        });
        let read = read.filter(|it| !it.is_empty() && Some(it) != unnest.ordinality.as_ref());
        let unnested = relation.unnested_list().map(|list| Unnested {
            list,
            alias: relation.name.clone(),
            columns: unnest.columns.clone(),
            read: read.collect(),
        });
        self.tree.unnested.extend(unnested);
    }

    pub fn windows(
        &mut self,
        relation: &Relation,
        window: &Window,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let input = &relation.inputs[0];
        let assigner = self.assigner(window, &relation.place, true);
        let mut slots = self.slots_over(input);
        let outputs = wanted.iter().map(|column| {
            match (&column.1, position_among(column, relation.window_columns())) {
                (Origin::RowKey, _) => Output::object([
                    ("row", slots.column(column.clone())),
                    ("window_end", Output::Added(1)),
                ]),
                (_, Some(at)) => Output::Added(at),
                _ => slots.column(column.clone()),
            }
        });
        let outputs = outputs.collect();
        let skips_closed = need.lateness.is_some();
        let lateness = skips_closed.then(|| Lateness::Windows(assigner.clone()));
        let rows = self.relation(input, &slots.wanted(), Need { lateness, ..need });
        let windows = Arc::new(Windows {
            assigner,
            skips_closed,
        });
        let rows = self.add(Kind::Windows(windows), slots.names(), rows);
        self.calc(rows, &slots, WINDOW_COLUMNS.len(), outputs)
    }

    /// Builds a window's assigner. `copies` is true if each row is copied into all its windows.
    pub fn assigner(&mut self, window: &Window, place: &Text, copies: bool) -> WindowAssigner {
        if copies && window.overlap() > OVERLAP_MAX {
            let reason = format!("each row would be copied into more than {OVERLAP_MAX} windows");
            self.refuse(place, "window", reason);
        }
        window.assigner().unwrap_or_else(|| {
            self.refuse(place, "window", "these windows are invalid");
            WindowAssigner::endless()
        })
    }

    pub fn union(&mut self, relation: &Relation, wanted: &[Wanted], need: Need) -> Stream {
        let mut all = Stream::default();
        let slots = Vec::from_iter(relation.inputs.iter().map(|it| self.slots_over(it)));
        let columns = self.time_forms(&slots);
        for (number, (input, mut slots)) in (1..).zip(relation.inputs.iter().zip(slots)) {
            let outputs = wanted.iter().map(|column| match column.1 {
                Origin::RowKey => Output::object([
                    ("part", Output::Constant(Value::Int(number))),
                    ("row", slots.column(column.clone())),
                ]),
                _ => self.united(input, &columns, column, &mut slots),
            });
            let outputs = outputs.collect();
            let rows = self.relation(input, &slots.wanted(), need.clone());
            all.extend(self.calc(rows, &slots, 0, outputs));
        }
        all
    }
}
