//! Compiles a logical plan from the root down. Each operator compiles its expressions, and then
//! asks its input for the columns that they and the operators above it use.
//!
//! This file has the scans and the operators without state. `stateful.rs` has the others.

use std::sync::Arc;

use super::OVERLAP_MAX;
use super::lookup::StreamTime;
use super::partials::Request;
use super::scan::Changes;
use super::{Calc, Edge, Kind, Lateness, Node, Output, Scan, Tree, Unnest, Windows};
use crate::compiled::flow::{Conditions, Input, is_in_key};
use crate::compiled::plan::Aggregation;
use crate::formats::decode::naming::{FlowColumn, Metadata, Naming, Origin, TimeField};
use crate::formats::decode::{Decoder, PathStep, Projection, Schemas, path_text};
use crate::formats::format::Format;
use crate::formats::source::{BadValues, Source};
use crate::query::declaration::{Clock, Declaration, Text, Time, Window};
use crate::query::event_time::EventTime;
use crate::query::expression::{CompileError, Expression};
use crate::query::logical::{
    self, ChangelogMode, ColumnRef, LogicalPlan, NamedScalar, Operator, Project, Relation, Scalar,
    ScanTime, WINDOW_COLUMNS,
};
use crate::types::diagnostic::Diagnostic;
use crate::types::value::Value;
use crate::windowing::window::WindowAssigner;

/// A column that an operator asks of its input: the number of a named input there, and the place.
pub(super) type Wanted = (usize, Origin);

pub(super) struct Compiler<'c> {
    pub declaration: &'c Declaration,
    pub schemas: &'c Schemas,
    pub mistakes: Vec<Diagnostic>,
    pub tree: Tree,
}

/// The rows of a compiled relation, which have yet to get their consumer.
#[derive(Default)]
pub(super) struct Stream {
    pub scans: Vec<usize>,
    pub nodes: Vec<usize>,
    pub delay_ms: i64,
}

/// What the operators above a relation need of its time.
#[derive(Clone, Default)]
pub(super) struct Need {
    pub lateness: Option<Lateness>,
    /// See [`Tree::waits`].
    pub waits: bool,
    /// True below the right side of a temporal join.
    pub is_table: bool,
    /// For a table: the time of its versions, unless it has its own.
    pub stream_time: Option<StreamTime>,
    /// True for a table that is looked up as of an event time.
    pub awaits_versions: bool,
    /// True if the order of the rows is that of the results.
    pub is_ordered: bool,
    /// Set between an aggregate and the scan that pre-aggregates for it.
    pub partials: Option<Request>,
}

/// The slots of an operator.
pub(super) struct Slots(pub Projection);

impl Tree {
    /// Also returns the aggregation at the root, if there is one.
    pub(crate) fn compile(
        declaration: &Declaration,
        plan: &LogicalPlan,
        schemas: &Schemas,
    ) -> Result<(Tree, Option<Aggregation>), Vec<Diagnostic>> {
        let mut typed = plan.clone();
        typed.root.derive_types(declaration.has_legacy_planner());
        let plan = &Arc::new(typed);
        let mut compiler = Compiler::new(declaration, schemas, plan.root.updates());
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
            mut mistakes,
            ..
        } = compiler;
        let mut inputs = Vec::from_iter(std::iter::zip(tree.inputs, tree.scans));
        inputs.sort_by_key(|(_, scan)| scan.discovered);
        (tree.inputs, tree.scans) = inputs.into_iter().unzip();
        if !tree.has_legacy_planner && mistakes.is_empty() {
            tree.settle_lateness();
            tree.shuffle = tree.find_shuffle();
        }
        let mut scans = plan.root.scans();
        tree.has_one_topic = tree.inputs.len() == 1 && scans.all(|it| !it.has_several_topics());
        // A view that is used twice has its mistakes twice.
        mistakes.sort_by_key(|mistake| (mistake.line, mistake.column));
        mistakes.dedup();
        match mistakes.is_empty() {
            true => Ok((tree, aggregation)),
            false => Err(mistakes),
        }
    }
}

impl<'c> Compiler<'c> {
    fn new(declaration: &'c Declaration, schemas: &'c Schemas, updates: bool) -> Compiler<'c> {
        let mut sources = declaration.sources();
        Compiler {
            declaration,
            schemas,
            mistakes: Vec::new(),
            tree: Tree {
                inputs: Vec::new(),
                logical: None,
                scans: Vec::new(),
                nodes: Vec::new(),
                tagged: Vec::new(),
                shuffle: None,
                has_one_topic: false,
                updates,
                nulls_bad_values: sources.any(|source| source.bad_values == BadValues::Null),
                columns: Vec::new(),
                has_legacy_planner: declaration.has_legacy_planner(),
                is_flat: declaration.tree.is_none(),
                selection: None,
                join_windows: declaration.join_window().and_then(Window::assigner),
                selection_lines: Vec::new(),
                required: Default::default(),
            },
        }
    }

    /// Compiles a relation into rows that have exactly these columns.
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
                _ => self.filter(input(), condition, wanted, need),
            },
            Operator::Project(project) => self.project(input(), project, wanted, need),
            Operator::Unnest(unnest) => self.unnest(relation, unnest, wanted, need),
            Operator::Windows(window) => self.windows(relation, window, wanted, need),
            Operator::Union => self.union(relation, wanted, need),
            Operator::Join(join)
                if join.bound.is_temporal() && self.tree.join_windows.is_some() =>
            {
                self.look_up_in_window(relation, join, wanted, need)
            }
            Operator::Join(join) => self.join(relation, join, wanted, need),
            Operator::Aggregate(aggregate) => self.aggregate(relation, aggregate, wanted),
            Operator::Match(found) => self.pattern(input(), found, wanted),
            Operator::Rank(rank) => self.rank(input(), rank, wanted, need),
            Operator::FirstSeen(distinct) => self.first_seen(input(), distinct, wanted, need),
            Operator::Over(over) => self.over(input(), over, wanted, need),
            Operator::Sort(keys) => self.sort(input(), keys, wanted, need),
        };
        for node in &mut self.tree.nodes[first_node..] {
            node.place
                .get_or_insert_with(|| relation.place.with_text(String::new()));
        }
        rows
    }

    /// False if the condition reads a column that only the rows of a scan have, not its records.
    fn can_filter_records(&self, scan: &Relation, condition: &Scalar) -> bool {
        let mut slots = self.slots_over(scan);
        let has_key_format = scan.sources().any(|source| source.key_format.is_some());
        let is_of_row = |(_, origin): &Wanted| match origin {
            Origin::Path(path) => has_key_format && is_in_key(path, true),
            other => *other == Origin::EventTime,
        };
        self.tree.has_legacy_planner
            || condition.compile(&mut slots.0).is_err()
            || !slots.wanted().iter().any(is_of_row)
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
                Output::object(Vec::from_iter(topic.into_iter().chain(place)))
            }
            _ => slots.column(column.clone()),
        });
        let outputs: Vec<Output> = outputs.collect();
        let needs_key = wanted.iter().any(|column| column.1 == Origin::RowKey);
        if needs_key && scan.sources.iter().any(|source| !source.unnest.is_empty()) {
            let reason = "the query revises single rows, but the rows of from.unnest share the key \
                          of their record; write CROSS JOIN UNNEST(…) in SQL instead";
            self.refuse(&relation.place, "from.unnest", reason);
        }
        let adds_key = is_changelog && needs_key;
        let mut all = Stream::default();
        let discovered = scan
            .discovered
            .iter()
            .map(|(at, source)| (Some(*at), source));
        for (discovered, source) in scan.sources.iter().map(|it| (None, it)).chain(discovered) {
            let mut projection = Projection::with_naming(Naming {
                time_fields: slots.0.naming.time_fields.clone(),
                has_legacy_planner: self.tree.has_legacy_planner,
                ..Naming::of_table(Some(&relation.name), &scan.schema)
            });
            let filter = filter.and_then(|it| self.condition(it, &mut projection));
            let partials = (need.partials.as_ref()).map(|it| self.partials(it, &mut projection));
            // The job's time field is that of its streams.
            let time = match need.is_table && scan.time.is_none() {
                true => Time::default(),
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
            let mut event_time = self.take(&time.field.unwrap_or_default(), field, event_time);
            // The job that makes the results holds the watermark back until they are final.
            let ends_with_window = scan.has_results
                && !need.is_table
                && event_time.as_ref().is_some_and(EventTime::is_end_of_result);
            let (changes, format) = self.changes(scan, source);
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
            self.tree.inputs.push(input);
            self.tree.scans.push(Scan {
                filter,
                partials,
                changes,
                adds_key,
                ends_with_window,
                waits: ends_with_window || need.waits && is_waited_for,
                lateness: match ends_with_window {
                    // The result that such a record revises may be forgotten.
                    true => Some(Lateness::After(0)),
                    false => need.lateness.clone().filter(|_| is_waited_for),
                },
                view: None,
                has_join_key: false,
                has_table_watermark: need.awaits_versions && scan.watermark_column.is_some(),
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

    /// Also returns the format of the rows.
    fn changes(&self, scan: &logical::Scan, source: &Source) -> (Changes, Format) {
        match scan.changelog {
            ChangelogMode::Append => (Changes::None, source.format.clone()),
            ChangelogMode::Upsert => (Changes::Upserts, source.format.clone()),
            ChangelogMode::Debezium => {
                let changes = Changes::Debezium {
                    envelope: Box::new(Decoder::new(
                        &source.format,
                        Projection::default(),
                        self.schemas,
                    )),
                    primary_key: scan.primary_key.clone(),
                };
                (changes, Format::Json)
            }
        }
    }

    /// The name with which the time field of a scan may begin.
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

    /// The settings that a scan leaves out are those of the job.
    pub fn time_of(&self, scan: &logical::Scan) -> Time {
        let job = self.declaration.time.clone();
        match &scan.time {
            Some(ScanTime::Processing) => Time {
                clock: Some(Clock::Processing),
                field: None,
                ..job
            },
            Some(ScanTime::Event(own)) if own.field.is_some() || job.clock.is_none() => Time {
                clock: None,
                field: own.field.clone(),
                unit: own.unit.or(job.unit),
                format: own.format.clone().or(job.format.clone()),
                time_zone: own.time_zone.clone().or(job.time_zone.clone()),
                ..job
            },
            _ => job,
        }
    }

    fn filter(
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

    fn project(
        &mut self,
        input: &Relation,
        project: &Project,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let mut slots = self.slots_over(input);
        // Columns that nothing uses have their mistakes reported too.
        let mut unused = Slots(slots.0.clone());
        for (at, column) in project.columns.iter().enumerate() {
            self.column(&mut unused, column);
            if project.columns[..at]
                .iter()
                .any(|other| other.name == column.name)
            {
                self.mistakes.push(Diagnostic {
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

    fn projected(
        &mut self,
        input: &Relation,
        project: &Project,
        path: &[PathStep],
        slots: &mut Slots,
    ) -> Output {
        let of_rest =
            |slots: &mut Slots, rest: usize| slots.column((rest, Origin::Path(path.to_vec())));
        let Some((first, below)) = path.split_first() else {
            if let ([], [only]) = (&project.columns[..], &project.rest[..]) {
                return of_rest(slots, *only);
            }
            let rest = project
                .rest
                .iter()
                .map(|rest| of_rest(slots, *rest))
                .collect();
            let members = project.columns.iter();
            let members = members.map(|column| (column.name.clone(), self.column(slots, column)));
            return Output::Object {
                rest,
                members: members.collect(),
            };
        };
        let mut columns = project.columns.iter();
        let Some(column) =
            columns.find(|it| matches!(first, PathStep::Field(name) if *name == it.name))
        else {
            return match project.rest.as_slice() {
                [] => of_rest(slots, 0),
                [only] => of_rest(slots, *only),
                _ => {
                    let reason = format!(
                        "'{}' may be a field of several joined topics; name the columns in place of *",
                        path_text(path)
                    );
                    self.refuse(&input.place, "select", reason);
                    Output::Constant(Value::Null)
                }
            };
        };
        match input.resolve(&column.expression) {
            ColumnRef::Of(number, Origin::Path(base))
                if slots
                    .0
                    .naming
                    .computed(&FlowColumn::Of(number, Origin::Path(base.clone())))
                    .is_none() =>
            {
                slots.column((number, Origin::Path([&base, below].concat())))
            }
            _ => self.column(slots, column).part(below),
        }
    }

    fn unnest(
        &mut self,
        relation: &Relation,
        unnest: &logical::Unnest,
        wanted: &[Wanted],
        need: Need,
    ) -> Stream {
        let input = &relation.inputs[0];
        let (mut slots, element) = (self.slots_over(input), input.scope().len());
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
            list: self.output(&mut slots, "unnest", &unnest.list),
            names: unnest.columns.clone(),
            is_outer: unnest.is_outer,
            kept: kept.wanted().len(),
        };
        let rows = self.relation(input, &slots.wanted(), need);
        let rows = self.add(Kind::Unnest(Arc::new(compiled)), slots.names(), rows);
        self.calc(rows, &kept, unnest.columns.len().max(1) + 1, outputs)
    }

    fn windows(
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

    /// `copies` says that each row is kept once for each of its windows.
    pub fn assigner(&mut self, window: &Window, place: &Text, copies: bool) -> WindowAssigner {
        if copies && window.overlap() > OVERLAP_MAX {
            let reason = format!("each row would be copied into more than {OVERLAP_MAX} windows");
            self.refuse(place, "window", reason);
        }
        window.assigner().unwrap_or_else(|| {
            self.refuse(place, "window", "no such windows can be");
            WindowAssigner::endless()
        })
    }

    fn union(&mut self, relation: &Relation, wanted: &[Wanted], need: Need) -> Stream {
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

    /// Projects rows that have the columns of `slots`, and then so many added ones.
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

    /// Adds no operator if the rows are as they should be.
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
            place: None,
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

    /// Empty slots for the expressions over a relation.
    pub fn slots_over(&self, relation: &Relation) -> Slots {
        let mut naming = Naming::of_scope(relation.typed_scope(self.tree.has_legacy_planner));
        naming.has_legacy_planner = self.tree.has_legacy_planner;
        naming.time_fields = self.time_fields(relation, 0);
        Slots(Projection::with_naming(naming))
    }

    /// The columns of a relation that have the values of a topic's time field.
    pub(super) fn time_fields(&self, relation: &Relation, first: usize) -> Vec<TimeField> {
        match &relation.operator {
            Operator::Scan(scan) => Vec::from_iter(TimeField::new(
                first,
                &self.time_of(scan),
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
        self.tree.required.raise(projection.required);
        self.take(
            condition,
            "where",
            compiled.and_then(|it| it.must_be_condition().map(|()| it)),
        )
    }

    /// A filter over rows. It ends at the first part of an `AND` that is NULL, so the parts after
    /// that cannot make the record unreadable.
    pub fn conditions(&mut self, condition: &Scalar, projection: &mut Projection) -> Conditions {
        if self.tree.has_legacy_planner && !self.tree.is_flat {
            return Conditions(Vec::from_iter(self.condition(condition, projection)));
        }
        let parts = condition.compile_conjuncts(projection);
        self.tree.required.raise(projection.required);
        let parts = self.take(condition, "where", parts).into_iter().flatten();
        Conditions(parts.map(|part| part.whole.expression).collect())
    }

    /// Notes the mistake in an expression, if it has one.
    pub fn take<T>(
        &mut self,
        place: &Text,
        field: &str,
        compiled: Result<T, CompileError>,
    ) -> Option<T> {
        let noted = compiled.map_err(|error| self.declaration.mistake(place, field, error));
        noted.map_err(|mistake| self.mistakes.push(mistake)).ok()
    }

    pub fn refuse(&mut self, place: &Text, field: &str, reason: impl Into<String>) {
        self.mistakes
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
    fn extend(&mut self, other: Stream) {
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

    /// The columns so far, by slot.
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
