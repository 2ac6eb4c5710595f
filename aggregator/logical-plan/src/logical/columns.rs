//! The columns of a relation, and where each comes from.

use streamgauge_common::column::InternalNames;
use streamgauge_formats::decode::naming::{
    FlowColumn, InputName, JOIN_WINDOW_COLUMNS, Metadata, Naming, Origin, PROCTIME, Schema,
};
use streamgauge_formats::decode::{PathStep, Projection};

use super::{
    Elements, Firing, JoinBound, NamedScalar, Operator, Project, Relation, Scalar, Scan,
    WINDOW_COLUMNS,
};
use crate::declaration::Text;
use crate::expression::CompileError;

/// A column of a relation, or an expression over its columns.
#[derive(Clone, Debug)]
pub enum ColumnRef {
    /// A column of the input with this index in [`Relation::scope`].
    Of(usize, Origin),
    Expression(Scalar),
    /// The event time of the topic input with this index, and its expression in the query.
    TimeField(usize, Scalar),
}

/// The time semantics of a column that operators can rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    WindowStart,
    WindowEnd,
    WindowTime,
    ProcessingTime,
}

/// Where a column comes from: this operator, or a column of an input.
pub enum Source {
    Here,
    Input(usize, ColumnRef),
    /// All inputs of a union.
    Inputs,
}

impl ColumnRef {
    /// The column's name, if this refers to a top-level column and not to a member of one.
    pub fn name(&self) -> Option<&str> {
        match self {
            ColumnRef::Of(_, Origin::Path(path)) => match path.as_slice() {
                [PathStep::Field(name)] => Some(name),
                _ => None,
            },
            _ => None,
        }
    }
}

impl Relation {
    /// The named inputs visible to expressions over this relation. Joins and UNNEST give several.
    pub fn scope(&self) -> Vec<InputName> {
        let below = || Vec::from_iter(self.inputs.iter().flat_map(Relation::scope));
        let named = |schema| InputName {
            name: self.name.clone(),
            is_table: false,
            schema,
        };
        let of = |names: Vec<String>, is_closed| {
            vec![named(Schema {
                columns: names,
                is_closed,
                ..Schema::default()
            })]
        };
        let names =
            |columns: &[NamedScalar]| Vec::from_iter(columns.iter().map(|it| it.name.clone()));
        let adding = |added: Vec<String>| {
            let mut scope = below();
            if let Some(first) = scope.first_mut() {
                first.schema.columns.retain(|name| !added.contains(name));
                first.schema.columns.extend(added);
            }
            scope
        };
        let of_window = || Vec::from(WINDOW_COLUMNS.map(str::to_owned));
        match &self.operator {
            Operator::Scan(scan) => vec![named(scan.schema.clone())],
            Operator::Project(project) => of(names(&project.columns), project.rest.is_empty()),
            Operator::Match(found) => of(names(&found.columns), true),
            Operator::Aggregate(aggregate) => {
                let bounds = aggregate.window.iter().flat_map(|_| of_window());
                let own = [names(&aggregate.group_by), names(&aggregate.columns)].concat();
                let mut scope = of(bounds.chain(own).collect(), true);
                scope[0].schema.is_aggregated = true;
                scope
            }
            Operator::Union => {
                let first = below().into_iter().take(1);
                first.map(|input| named(input.schema)).collect()
            }
            Operator::Windows(_) => {
                let scope = adding(self.window_columns().map(str::to_owned).into()).into_iter();
                scope.map(|input| named(input.schema)).collect()
            }
            Operator::Unnest(unnest) => {
                let element = Schema {
                    columns: Vec::from_iter(
                        unnest.columns.iter().chain(&unnest.ordinality).cloned(),
                    ),
                    is_closed: !matches!(unnest.elements, Elements::List(_))
                        || !unnest.columns.is_empty() && unnest.columns != [self.name.clone()],
                    needs_name: true,
                    ..Schema::default()
                };
                below().into_iter().chain([named(element)]).collect()
            }
            Operator::Rank(rank) => adding(vec![rank.column.clone()]),
            Operator::Over(over) => adding(over.calls.iter().map(|it| it.0.clone()).collect()),
            Operator::Join(join) => {
                let mut scope = below();
                if let Some(right) = scope.last_mut() {
                    right.is_table = join.bound.is_temporal();
                }
                scope
            }
            Operator::FirstSeen(distinct) => adding(Vec::from_iter(distinct.column.clone())),
            Operator::Filter(_)
            | Operator::TemporalFilter(_)
            | Operator::Sort(_)
            | Operator::Fill(_)
            | Operator::Timed(_) => below(),
        }
    }

    /// The names of the columns that [`Operator::Windows`] adds here.
    pub fn window_columns(&self) -> [&'static str; 3] {
        match self.scans().any(|scan| scan.schema.has_join_window) {
            true => JOIN_WINDOW_COLUMNS,
            false => WINDOW_COLUMNS,
        }
    }

    /// The name resolution context for expressions over this relation.
    pub fn naming(&self) -> Naming {
        Naming::of_scope(self.scope())
    }

    /// The numbers of the inputs that an expression reads, in order.
    pub fn inputs_of(&self, expression: &Scalar) -> Result<Vec<usize>, CompileError> {
        let mut projection = self.plain_projection();
        expression.compile(&mut projection)?;
        Ok(Vec::from_iter(projection.naming.used_inputs))
    }

    /// The columns that an expression reads, each once and with the number of its input.
    pub fn columns_of(&self, expression: &Scalar) -> Result<Vec<(usize, Origin)>, CompileError> {
        let mut projection = self.plain_projection();
        expression.compile(&mut projection)?;
        let columns = projection.naming.columns.into_iter().flatten();
        Ok(Vec::from_iter(columns.filter_map(|column| match column {
            FlowColumn::Of(input, origin) => Some((input, origin)),
            FlowColumn::WindowStart | FlowColumn::WindowEnd => None,
        })))
    }

    fn plain_projection(&self) -> Projection {
        let mut naming = self.naming();
        // Compile without type conversions, to find only the columns. See `Naming::is_untyped`.
        (naming.keeps_computed, naming.has_legacy_planner) = (true, true);
        naming.is_for_types = true;
        Projection::with_naming(naming)
    }

    /// The projection for `*`, or for `name.*`. `None` if no input has that name. Internal
    /// columns are left out.
    pub fn star(&self, name: Option<&str>, place: &Text) -> Option<Project> {
        self.star_with(name, place, &self.internal_names())
    }

    pub fn internal_names(&self) -> InternalNames {
        self.scans()
            .next()
            .map(|it| it.internal.clone())
            .unwrap_or_default()
    }

    /// Like [`Relation::star`], but takes the internal names explicitly, for an incomplete plan.
    pub fn star_with(
        &self,
        name: Option<&str>,
        place: &Text,
        internal: &InternalNames,
    ) -> Option<Project> {
        let (scope, mut project) = (self.scope(), Project::default());
        let is_meant = |input: &InputName| name.is_none_or(|name| name == input.name);
        for (number, input) in scope.iter().enumerate().filter(|it| is_meant(it.1)) {
            let is_element = input.schema.needs_name && !input.schema.columns.is_empty();
            if !input.schema.is_closed && !is_element {
                project.rest.push(number);
            }
            for name in input
                .schema
                .columns
                .iter()
                .filter(|name| !internal.contains(name))
            {
                let column = match scope.len() {
                    1 => Scalar::column(place, &[name]),
                    _ => Scalar::column(place, &[&input.name, name]),
                };
                project.columns.push(NamedScalar::new(name, column));
            }
        }
        scope.iter().any(is_meant).then_some(project)
    }

    pub fn role_of(&self, expression: &Scalar) -> Option<Role> {
        self.role(&self.column(expression))
    }

    pub(super) fn role(&self, column: &ColumnRef) -> Option<Role> {
        let role = match self.source_of(column) {
            Source::Here => return self.own_role(column.name()?),
            Source::Input(input, column) => self.inputs.get(input)?.role(&column)?,
            Source::Inputs => {
                let mut roles = self.inputs.iter().map(|input| input.role(column));
                let first = roles.next()??;
                roles.all(|role| role == Some(first)).then_some(first)?
            }
        };
        // A window column keeps its role only while the row still has the time of that window.
        let is_kept = match &self.operator {
            other if role == Role::ProcessingTime => !matches!(other, Operator::Aggregate(_)),
            Operator::Aggregate(aggregate) => {
                aggregate.window.is_none() && aggregate.firing != Firing::Continuous
            }
            Operator::Rank(rank) => rank.firing != Firing::Continuous,
            Operator::Over(over) => {
                !over.waits_for_successors() && over.firing != Some(Firing::Continuous)
            }
            Operator::Join(join) if join.bound.is_temporal() => {
                matches!(self.source_of(column), Source::Input(0, _))
            }
            Operator::Join(join) => join.bound == JoinBound::Window,
            Operator::Windows(_) => false,
            _ => true,
        };
        is_kept.then_some(role)
    }

    fn own_role(&self, name: &str) -> Option<Role> {
        let name = match &self.operator {
            Operator::Scan(scan) => {
                return scan.is_processing(name).then_some(Role::ProcessingTime);
            }
            Operator::Aggregate(aggregate) if aggregate.window.is_some() => {
                let own = aggregate.columns.iter().find(|column| column.name == name);
                own.map_or(name, |column| &column.expression.text)
            }
            Operator::Windows(_) => name,
            _ => return None,
        };
        let at = WINDOW_COLUMNS.iter().position(|known| *known == name)?;
        Some([Role::WindowStart, Role::WindowEnd, Role::WindowTime][at])
    }

    /// Traces a column one operator down: to a column of an input, or to this operator itself.
    pub fn source_of(&self, column: &ColumnRef) -> Source {
        let below = || Source::Input(0, column.clone());
        let unless_own = |is_own: bool| if is_own { Source::Here } else { below() };
        let name = column.name();
        let width = || self.inputs.first().map_or(0, |left| left.scope().len());
        match (&self.operator, column) {
            (Operator::Scan(_) | Operator::Match(_), _) => Source::Here,
            (
                Operator::Filter(_)
                | Operator::TemporalFilter(_)
                | Operator::Sort(_)
                | Operator::Fill(_)
                | Operator::Timed(_),
                _,
            ) => below(),
            (Operator::FirstSeen(distinct), _) => {
                unless_own(name.is_some() && name == distinct.column.as_deref())
            }
            (Operator::Union, _) => Source::Inputs,
            (Operator::Project(_), _) if name == Some(PROCTIME) => below(),
            (Operator::Rank(rank), _) => unless_own(name == Some(&rank.column)),
            (Operator::Over(over), _) => {
                unless_own(over.calls.iter().any(|(own, _)| name == Some(own)))
            }
            (Operator::Windows(_), _) => {
                unless_own(name.is_some_and(|name| self.window_columns().contains(&name)))
            }
            (_, ColumnRef::Expression(_)) => Source::Here,
            (Operator::Join(_), ColumnRef::TimeField(input, field)) if *input >= width() => {
                Source::Input(1, ColumnRef::TimeField(input - width(), field.clone()))
            }
            (_, ColumnRef::TimeField(..)) => below(),
            (Operator::Unnest(_), ColumnRef::Of(input, _)) => unless_own(*input == width()),
            (Operator::Join(_), ColumnRef::Of(input, origin)) => match input.checked_sub(width()) {
                Some(right) => Source::Input(1, ColumnRef::Of(right, origin.clone())),
                None => below(),
            },
            (Operator::Project(project), ColumnRef::Of(_, origin)) => {
                let is_omitted = matches!(origin, Origin::Path(path) if project.omits(path));
                let rest = project.rest.first().filter(|_| !is_omitted);
                self.source_in(&project.columns, rest, origin)
            }
            (Operator::Aggregate(aggregate), ColumnRef::Of(_, origin)) => match origin {
                Origin::Path(_) => self.source_in(&aggregate.group_by, None, origin),
                _ => Source::Here,
            },
        }
    }

    /// The scans whose record key this column carries unchanged.
    pub fn scans_of_key(&self, column: &ColumnRef) -> Vec<&Scan> {
        match (self.source_of(column), &self.operator, column) {
            (Source::Input(input, below), ..) => self.inputs[input].scans_of_key(&below),
            (Source::Inputs, ..) => {
                Vec::from_iter(self.inputs.iter().flat_map(|it| it.scans_of_key(column)))
            }
            (_, Operator::Scan(scan), ColumnRef::Of(_, Origin::Own(Metadata::Key))) => vec![scan],
            _ => Vec::new(),
        }
    }

    /// True if a column is a record key, or may be computed from one.
    pub fn depends_on_key(&self, column: &ColumnRef) -> bool {
        let reads_key = |relation: &Relation, expression: &Scalar| {
            let mut columns = expression
                .columns()
                .into_iter()
                .map(|it| relation.column(&it));
            columns.any(|it| matches!(it, ColumnRef::Of(..)) && relation.depends_on_key(&it))
        };
        match (column, self.source_of(column), &self.operator) {
            (ColumnRef::Expression(expression), ..) => reads_key(self, expression),
            (_, Source::Input(input, below), _) => self.inputs[input].depends_on_key(&below),
            (_, Source::Inputs, _) => self.inputs.iter().any(|it| it.depends_on_key(column)),
            (_, Source::Here, Operator::Aggregate(it)) => {
                (it.columns.iter()).any(|it| reads_key(&self.inputs[0], &it.expression))
            }
            _ => matches!(column, ColumnRef::Of(_, Origin::Own(Metadata::Key))),
        }
    }

    /// Traces a column through the output `columns` of a projection or grouping. `rest` is the
    /// input that supplies any column not listed there.
    fn source_in(&self, columns: &[NamedScalar], rest: Option<&usize>, origin: &Origin) -> Source {
        let (Origin::Path(path), Some(input)) = (origin, self.inputs.first()) else {
            return Source::Input(0, ColumnRef::Of(0, origin.clone()));
        };
        let is_named = |column: &&NamedScalar| matches!(path.first(), Some(PathStep::Field(name)) if *name == column.name);
        let below = match (columns.iter().find(is_named), rest) {
            (Some(column), _) => match input.column(&column.expression) {
                ColumnRef::Of(number, Origin::Path(base)) => {
                    ColumnRef::Of(number, Origin::Path([&base, &path[1..]].concat()))
                }
                whole if path.len() == 1 => whole,
                _ => return Source::Here,
            },
            (None, Some(rest)) => ColumnRef::Of(*rest, origin.clone()),
            (None, None) => return Source::Here,
        };
        Source::Input(0, below)
    }
}

impl Project {
    /// True if the path is, or begins with, a field that `*` leaves out.
    pub fn omits(&self, path: &[PathStep]) -> bool {
        matches!(path.first(), Some(PathStep::Field(name)) if self.omitted.contains(name))
    }
}

impl JoinBound {
    /// Widens an interval by one millisecond at each end that is flagged as open, so that it
    /// includes the millisecond in which that end lies.
    pub fn closed(self, [lower, upper]: [bool; 2]) -> JoinBound {
        match self {
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => JoinBound::Interval {
                before_ms: before_ms + i64::from(lower),
                after_ms: after_ms + i64::from(upper),
            },
            other => other,
        }
    }

    pub fn is_temporal(self) -> bool {
        matches!(
            self,
            JoinBound::AsOfEventTime | JoinBound::AsOfProcessingTime
        )
    }
}
