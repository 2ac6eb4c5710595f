//! Compiles a logical plan from the root down. Each operator compiles its expressions, and then
//! requests from its input the columns that they and the operators above it use.
//!
//! `inputs.rs` compiles the scans; `stateless.rs`, `stateful.rs` and `join.rs` the operators.

use std::sync::Arc;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::naming::{FlowColumn, Naming, Origin, TimeField};
use streamgauge_formats::decode::{Projection, Schemas, path_text};
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::declaration::{Declaration, StateFormat, Text, Window};
use streamgauge_logical_plan::expression::time_field::time_field_of;
use streamgauge_logical_plan::expression::{CompileError, Expression};
use streamgauge_logical_plan::logical::{
    ColumnRef, LogicalPlan, NamedScalar, Operator, Relation, Scalar, Scan,
};

use super::lookup::StreamTime;
use super::partials::Request;
use super::{Calc, Edge, Kind, Lateness, Losers, Node, Output, Tree};
use crate::events::Conditions;
use crate::plan::Aggregation;

/// A column that an operator requires: the number of a named input, and the column's origin in it.
pub type Wanted = (usize, Origin);

pub(super) struct Compiler<'c> {
    pub declaration: &'c Declaration,
    pub schemas: &'c Schemas,
    pub diagnostics: Vec<Diagnostic>,
    pub state_format: StateFormat,
    pub compilation: Compilation,
    /// The scans whose record keys must be decoded, because a join compares them with values.
    pub decoded_keys: Vec<*const Scan>,
    pub tree: Tree,
}

/// The output of a compiled relation, not yet connected to its consumer.
#[derive(Default)]
pub(super) struct Stream {
    pub scans: Vec<usize>,
    pub nodes: Vec<usize>,
    pub delay_ms: i64,
}

/// The requirements, mostly about time, that the operators above a relation pass down to it.
#[derive(Clone, Default)]
pub(super) struct Need {
    pub lateness: Option<Lateness>,
    /// See [`Tree::waits`].
    pub waits: bool,
    /// True below the right side of a temporal join.
    pub is_table: bool,
    /// True for a table whose record key must be decoded, because it is compared with a value.
    pub decodes_key: bool,
    /// For a table: the stream's time, which its versions use unless the table declares its own.
    pub stream_time: Option<StreamTime>,
    /// True for a table that is looked up as of an event time.
    pub awaits_versions: bool,
    /// True if the order of the rows determines the order of the results.
    pub is_ordered: bool,
    /// Set between an aggregate and the scan that pre-aggregates for it.
    pub partials: Option<Request>,
    /// True between an outer join and a scan whose rows it keeps even without a time.
    pub has_nullable_time: bool,
    /// True if a sort must use the times' full precision, below the millisecond.
    pub is_exact: bool,
    /// A filter's condition, passed down to the scan of change events directly below it.
    pub later_filter: Option<Scalar>,
}

/// The columns that an operator reads from its input, each assigned to a slot.
pub(super) struct Slots(pub Projection);

impl Tree {
    /// Compiles a logical plan to a tree. Also returns the aggregation at its root, if any.
    pub fn compile(
        declaration: &Declaration,
        plan: &LogicalPlan,
        schemas: &Schemas,
        compilation: &Compilation,
    ) -> Result<(Tree, Option<Aggregation>), Vec<Diagnostic>> {
        let mut typed = plan.clone();
        typed.root.derive_types(declaration.has_legacy_planner());
        let plan = &Arc::new(typed);
        let mut compiler = Compiler::new(declaration, schemas, plan.root.updates());
        compiler.compilation = compilation.clone();
        compiler.tree.has_row_ids = plan.has_row_ids();
        compiler.tree.logical = Some(Arc::clone(plan));
        let aggregation = match &plan.root.operator {
            Operator::Aggregate(root) => Some(compiler.root_aggregate(&plan.root, root)),
            _ => {
                compiler.results(plan);
                None
            }
        };
        let Compiler {
            mut tree,
            mut diagnostics,
            ..
        } = compiler;
        let mut inputs = Vec::from_iter(std::iter::zip(tree.inputs, tree.scans));
        inputs.sort_by_key(|(_, scan)| scan.discovered);
        (tree.inputs, tree.scans) = inputs.into_iter().unzip();
        if !tree.has_legacy_planner && diagnostics.is_empty() {
            tree.settle_lateness();
            tree.find_broadcasts();
            tree.shuffle = tree.find_shuffle();
        }
        if declaration.bindings.retention {
            tree.rewrite_ms = tree.undeleted_rows_ms();
        }
        let mut scans = plan.root.scans();
        tree.has_one_topic = tree.inputs.len() == 1 && scans.all(|it| !it.has_several_topics());
        // Deduplicate the errors: a view that is used twice reports each of them twice.
        diagnostics.sort_by_key(|diagnostic| (diagnostic.line, diagnostic.column));
        diagnostics.dedup();
        match diagnostics.is_empty() {
            true => Ok((tree, aggregation)),
            false => Err(diagnostics),
        }
    }
}

impl<'c> Compiler<'c> {
    fn new(declaration: &'c Declaration, schemas: &'c Schemas, updates: bool) -> Compiler<'c> {
        let mut sources = declaration.sources();
        Compiler {
            declaration,
            schemas,
            diagnostics: Vec::new(),
            compilation: Compilation::default(),
            decoded_keys: Vec::new(),
            state_format: declaration.state_format,
            tree: Tree {
                inputs: Vec::new(),
                logical: None,
                scans: Vec::new(),
                nodes: Vec::new(),
                tagged: Vec::new(),
                broadcasts: Vec::new(),
                shuffle: None,
                has_one_topic: false,
                updates,
                has_row_ids: false,
                rewrite_ms: None,
                nulls_bad_values: sources.any(|source| source.bad_values == BadValues::Null),
                columns: Vec::new(),
                has_legacy_planner: declaration.has_legacy_planner(),
                is_flat: declaration.tree.is_none(),
                selection: None,
                join_windows: declaration.join_window().and_then(Window::assigner),
                selection_lines: Vec::new(),
                unnested: Vec::new(),
                losers: match declaration.state_format {
                    StateFormat::LEGACY => Losers::Ranked,
                    StateFormat::LEVEL_32 => Losers::DroppedIfFinal,
                    _ => Losers::SetAside,
                },
            },
        }
    }

    /// Compiles a relation into operators whose output has exactly the `wanted` columns.
    pub fn relation(&mut self, relation: &Relation, wanted: &[Wanted], need: Need) -> Stream {
        let input = || &relation.inputs[0];
        let first_node = self.tree.nodes.len();
        let rows = match &relation.operator {
            Operator::Scan(scan) => self.scan(relation, scan, None, wanted, need),
            Operator::Filter(condition) => match &input().operator {
                Operator::Scan(scan)
                    if need.partials.is_some() || self.can_filter_records(input(), condition) =>
                {
                    self.scan(input(), scan, Some(condition), wanted, need)
                }
                // Filter change events only after their table has completed the rows.
                Operator::Scan(_)
                    if !need.is_table && self.needs_rows(input(), condition) == Some(false) =>
                {
                    let need = Need {
                        later_filter: Some(condition.clone()),
                        ..need
                    };
                    self.filter(input(), condition, wanted, need)
                }
                _ => self.filter(input(), condition, wanted, need),
            },
            Operator::TemporalFilter(it) => self.temporal_filter(relation, it, wanted, need),
            Operator::Project(project) => self.project(input(), project, wanted, need),
            Operator::Unnest(unnest) => self.unnest(relation, unnest, wanted, need),
            Operator::Windows(window) => self.windows(relation, window, wanted, need),
            Operator::Timed(time) => self.timed(input(), time, wanted),
            Operator::Union => self.union(relation, wanted, need),
            Operator::Join(join)
                if join.bound.is_temporal() && self.tree.join_windows.is_some() =>
            {
                self.look_up_in_window(relation, join, wanted, need)
            }
            Operator::Join(join) => self.join(relation, join, wanted, need),
            Operator::Aggregate(aggregate) => self.aggregate(relation, aggregate, wanted),
            Operator::Match(found) => self.pattern(relation, found, wanted, need),
            Operator::Rank(rank) => self.rank(input(), rank, wanted, need),
            Operator::FirstSeen(distinct) => self.first_seen(relation, distinct, wanted, need),
            Operator::Over(over) => self.over(input(), over, wanted, need),
            Operator::Fill(fill) => self.fill(input(), fill, wanted),
            Operator::Sort(keys) => self.sort(input(), keys, wanted, need),
        };
        let mut added = self.tree.nodes[first_node..].iter_mut();
        if let Some(own) = added.rfind(|it| relation.is_revised && !it.kind.is_stateless()) {
            own.is_revised = true;
        }
        for node in &mut self.tree.nodes[first_node..] {
            node.place
                .get_or_insert_with(|| relation.place.with_text(String::new()));
        }
        rows
    }

    /// Adds a projection over rows that have the columns of `slots`, followed by `added` more.
    pub fn calc(
        &mut self,
        rows: Stream,
        slots: &Slots,
        added: usize,
        mut outputs: Vec<Output>,
    ) -> Stream {
        let mut names = slots.names();
        outputs
            .iter_mut()
            .for_each(|output| output.place_added(names.len()));
        names.resize(names.len() + added, String::new());
        self.calc_over(rows, names, outputs)
    }

    /// Adds a projection to `outputs`, unless it would leave the rows unchanged.
    pub fn calc_over(&mut self, rows: Stream, names: Vec<String>, outputs: Vec<Output>) -> Stream {
        let is_in_place =
            |(at, output): (usize, &Output)| matches!(output, Output::Column(slot) if *slot == at);
        if outputs.len() == names.len() && outputs.iter().enumerate().all(is_in_place) {
            return rows;
        }
        let calc = Calc {
            outputs,
            ..Calc::default()
        };
        self.add(Kind::Calc(Arc::new(calc)), names, rows)
    }

    /// Adds an operator with one input.
    pub fn add(&mut self, kind: Kind, names: Vec<String>, input: Stream) -> Stream {
        let slots = [(0..names.len()).collect(), Vec::new()];
        self.add_node(kind, names, slots, vec![input])
    }

    pub fn add_node(
        &mut self,
        kind: Kind,
        names: Vec<String>,
        slots: [Vec<usize>; 2],
        inputs: Vec<Stream>,
    ) -> Stream {
        let (node, mut delay_ms) = (self.tree.nodes.len(), 0);
        let below = inputs.iter().flat_map(|input| &input.nodes);
        let is_over_results = (below.map(|at| &self.tree.nodes[*at]))
            .any(|below| below.is_over_results || matches!(below.kind, Kind::Aggregate(_)));
        for (side, input) in inputs.into_iter().enumerate() {
            let edge = Edge { node, side };
            input
                .scans
                .iter()
                .for_each(|scan| self.tree.scans[*scan].parent = edge);
            input
                .nodes
                .iter()
                .for_each(|below| self.tree.nodes[*below].parent = Some(edge));
            delay_ms = input.delay_ms.max(delay_ms);
        }
        self.tree.nodes.push(Node {
            functions: kind.functions(),
            is_over_results,
            is_revised: false,
            place: None,
            time_columns: [None; 2],
            kind,
            parent: None,
            slots,
            names,
            delay_ms,
        });
        Stream {
            scans: Vec::new(),
            nodes: vec![node],
            delay_ms,
        }
    }

    /// Creates an empty set of slots for compiling expressions over `relation`.
    pub fn slots_over(&self, relation: &Relation) -> Slots {
        let mut naming = Naming::of_scope(relation.typed_scope(self.tree.has_legacy_planner));
        naming.has_legacy_planner = self.tree.has_legacy_planner;
        naming.compilation = self.compilation.clone();
        naming.time_fields = self.time_fields(relation, 0);
        naming.zones = self.zones(relation, &naming);
        naming.has_row_keys = (relation.scans().next()).is_some_and(|it| {
            it.changelog != streamgauge_logical_plan::logical::ChangelogMode::Append
                && !it.has_results
        });
        naming.has_union = (relation.all().iter()).any(|it| matches!(it.operator, Operator::Union));
        Slots(Projection::with_naming(naming))
    }

    /// The columns of a relation that have the values of a topic's time field.
    pub(super) fn time_fields(&self, relation: &Relation, first: usize) -> Vec<TimeField> {
        match &relation.operator {
            Operator::Scan(scan) => Vec::from_iter(time_field_of(
                first,
                // Ignore the scan's optional time: a column that may hold no times is compared and
                // joined unconverted.
                &match scan.has_optional_time {
                    true => self.declaration.time_source(),
                    false => self.time_of(scan),
                },
                self.time_alias(relation, scan),
            )),
            Operator::Project(_)
            | Operator::Aggregate(_)
            | Operator::Match(_)
            | Operator::Union => self.passed_time_fields(relation, first),
            _ => {
                let (mut fields, mut first) = (Vec::new(), first);
                for input in &relation.inputs {
                    fields.extend(self.time_fields(input, first));
                    first += input.scope().len();
                }
                fields
            }
        }
    }

    pub fn column(&mut self, slots: &mut Slots, column: &NamedScalar) -> Output {
        self.output(slots, &column.name, &column.expression)
    }

    pub fn output(&mut self, slots: &mut Slots, name: &str, value: &Scalar) -> Output {
        self.converted(slots, &format!("select.{name}"), name, value, |it, _| it)
    }

    pub fn condition(
        &mut self,
        condition: &Scalar,
        projection: &mut Projection,
    ) -> Option<Expression> {
        let compiled = condition.compile(projection);
        self.take(
            condition,
            "where",
            compiled.and_then(|it| it.must_be_condition().map(|()| it)),
        )
    }

    /// Compiles a filter as a list of conjuncts. Evaluation stops at the first that is NULL, so
    /// later ones cannot make the record unreadable.
    pub fn conditions(&mut self, condition: &Scalar, projection: &mut Projection) -> Conditions {
        if self.tree.has_legacy_planner && !self.tree.is_flat {
            return Conditions(Vec::from_iter(self.condition(condition, projection)));
        }
        let parts = condition.compile_conjuncts(projection);
        let parts = self.take(condition, "where", parts).into_iter().flatten();
        Conditions(parts.map(|part| part.whole.expression).collect())
    }

    /// Returns the compiled value, or records the error as a diagnostic and returns `None`.
    pub fn take<T>(
        &mut self,
        place: &Text,
        field: &str,
        compiled: Result<T, CompileError>,
    ) -> Option<T> {
        let noted = compiled.map_err(|error| self.declaration.error(place, field, error));
        noted
            .map_err(|diagnostic| self.diagnostics.push(diagnostic))
            .ok()
    }

    pub fn refuse(&mut self, place: &Text, field: &str, reason: impl Into<String>) {
        self.diagnostics
            .push(self.declaration.diagnostic(place, field, reason));
    }
}

/// The position of a wanted column among those with these names.
pub(super) fn position_among<'n>(
    column: &Wanted,
    names: impl IntoIterator<Item = &'n str>,
) -> Option<usize> {
    let column = ColumnRef::Of(column.0, column.1.clone());
    let name = column.name()?;
    names.into_iter().position(|known| known == name)
}

impl Stream {
    pub fn extend(&mut self, other: Stream) {
        self.scans.extend(other.scans);
        self.nodes.extend(other.nodes);
        self.delay_ms = self.delay_ms.max(other.delay_ms);
    }
}

impl Slots {
    pub fn column(&mut self, column: Wanted) -> Output {
        Output::Column(self.slot(column))
    }

    pub fn slot(&mut self, (input, origin): Wanted) -> usize {
        self.0.naming.slot(FlowColumn::Of(input, origin))
    }

    /// The columns requested so far, in slot order.
    pub fn wanted(&self) -> Vec<Wanted> {
        let columns = self.0.naming.columns.iter().flatten();
        let wanted = columns.filter_map(|column| match column {
            FlowColumn::Of(input, origin) => Some((*input, origin.clone())),
            FlowColumn::WindowStart | FlowColumn::WindowEnd => None,
        });
        wanted.collect()
    }

    /// See [`Node::names`].
    pub fn names(&self) -> Vec<String> {
        let inputs = &self.0.naming.inputs;
        let name = |(input, origin): Wanted| match (origin, inputs.get(input)) {
            (Origin::Path(path), Some(input)) if inputs.len() > 1 && !path.is_empty() => {
                format!("{}.{}", input.name, path_text(&path))
            }
            (Origin::Path(path), _) => path_text(&path),
            _ => String::new(),
        };
        self.wanted().into_iter().map(name).collect()
    }
}
