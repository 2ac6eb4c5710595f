//! Resolves the names in an expression to inputs, pattern steps and record metadata.

use streamgauge_common::column::{ColumnId, InternalNames};
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::expr::ColumnName;

use crate::decode::naming::{
    FlowColumn, InputName, JOIN_WINDOW_COLUMNS, Metadata, Naming, Origin, PROCTIME, Schema,
};
use crate::decode::{PathStep, Projection, path_text};

impl Naming {
    /// Creates the naming for the records of one topic, with an optional alias.
    pub fn of_one(alias: Option<&str>) -> Naming {
        let input = alias.map(|name| InputName {
            name: name.to_owned(),
            is_table: false,
            schema: Schema::default(),
        });
        Naming {
            inputs: input.into_iter().collect(),
            ..Naming::default()
        }
    }

    /// Creates the naming for the records of a table that a script declares.
    pub fn of_table(alias: Option<&str>, schema: &Schema) -> Naming {
        let is_declared = schema.is_closed || !schema.types.is_empty();
        let mut naming = Naming::of_one(alias.or(is_declared.then_some("")));
        for input in &mut naming.inputs {
            input.schema = schema.clone();
        }
        naming
    }

    /// Creates the naming for the rows of a relation with these inputs.
    pub fn of_scope(inputs: Vec<InputName>) -> Naming {
        let is_open = |input: &&InputName| !input.schema.is_closed && !input.schema.needs_name;
        Naming {
            needs_input: inputs.iter().filter(is_open).count() > 1,
            has_window: inputs.iter().any(|input| input.schema.has_join_window),
            inputs,
            columns: Some(Vec::new()),
            ..Naming::default()
        }
    }

    /// True if expressions are typed as by the legacy planner: without conversions, and without the
    /// types of most calls. Every planner uses this mode to find the columns of an expression, and
    /// the legacy planner also to find the types between its operators. Both determine the layout
    /// of stored state. Such expressions are never evaluated.
    pub fn is_untyped(&self) -> bool {
        self.is_for_types && self.has_legacy_planner
    }

    /// A projection in which expressions are compiled only for their types and columns.
    pub fn for_types(self) -> Projection {
        Projection::with_naming(Naming {
            is_for_types: true,
            ..self
        })
    }

    /// Resolves a name, which a step or an input may qualify, to its column.
    pub fn look_up(&self, name: &ColumnName) -> Result<ColumnId, String> {
        let (step, path) = qualifier(self.steps.iter(), &name.path);
        let (input, path) = match self.hides_table(name, path) {
            true => (None, path),
            false => qualifier(self.inputs.iter().map(|input| &input.name), path),
        };
        let column = match is_proctime(&name.path) {
            true => FlowColumn::Of(0, Origin::named(PROCTIME)),
            false => self.column_of(input, path, name.is_bare)?,
        };
        Ok(ColumnId { column, step })
    }

    /// True if the path begins with a field that shadows an input of the same name.
    pub(crate) fn hides_table(&self, name: &ColumnName, path: &[PathStep]) -> bool {
        let table = || qualifier(self.inputs.iter().map(|input| &input.name), path).0;
        name.binding.is_field && table().is_some_and(|input| !self.lacks(input, path))
    }

    pub fn column_of(
        &self,
        input: Option<usize>,
        path: &[PathStep],
        is_bare: bool,
    ) -> Result<FlowColumn, String> {
        let word = match path {
            [PathStep::Field(name)] if is_bare => name.to_ascii_lowercase(),
            _ => String::new(),
        };
        let input = input.or(self.expanding.last().map(|(input, _)| *input));
        let input = input.map_or_else(|| self.owner(path), |input| Ok(Some(input)))?;
        match (input, word.as_str()) {
            (None, "window_start") if self.has_window => {
                return Ok(self.window_bounds()[0].clone());
            }
            (None, "window_end") if self.has_window => {
                return Ok(self.window_bounds()[1].clone());
            }
            (None, _) if self.needs_input => {
                let name = path_text(path);
                // Do not suggest the planner's internal inputs, whose names a query cannot use.
                let names = self.inputs.iter().map(|input| &input.name);
                let names =
                    names.filter(|name| !name.is_empty() && !InternalNames::is_reserved(name));
                let forms = names.map(|name| format!("{name}."));
                let forms = forms.collect::<Vec<_>>().join(" or ");
                return Err(format!(
                    "'{name}' does not say which topic has it; help: begin it with {forms}"
                ));
            }
            _ => {}
        }
        let is_open = |input: &InputName| !input.schema.is_closed && !input.schema.needs_name;
        let input = input.or(self.inputs.iter().position(is_open)).unwrap_or(0);
        let is_declared = self.inputs.get(input).is_some_and(|input| input.has(path));
        let is_table = self.inputs.get(input).is_some_and(|input| input.is_table);
        let origin = match word.as_str() {
            _ if is_declared => Origin::Path(path.to_vec()),
            "key" if is_table => Origin::Own(Metadata::Key),
            "_key" => Origin::Own(Metadata::Key),
            "_timestamp" => Origin::Own(Metadata::Timestamp),
            "_partition" => Origin::Own(Metadata::Partition),
            "_offset" => Origin::Own(Metadata::Offset),
            "_topic" => Origin::Own(Metadata::Topic),
            "_time" if self.columns.is_some() => Origin::EventTime,
            _ => {
                self.check_open(input, path)?;
                Origin::Path(path.to_vec())
            }
        };
        Ok(FlowColumn::Of(input, origin))
    }

    /// The columns that `window_start` and `window_end` stand for in a join with `same window`.
    pub fn window_bounds(&self) -> [FlowColumn; 2] {
        let column = |at: usize| FlowColumn::Of(0, Origin::named(JOIN_WINDOW_COLUMNS[at]));
        match self.inputs.iter().any(|it| it.schema.has_join_window) {
            true => [0, 1].map(column),
            false => [FlowColumn::WindowStart, FlowColumn::WindowEnd],
        }
    }

    /// True if the rows come from a table with declared types, in which integers are a distinct
    /// type.
    pub fn has_types(&self) -> bool {
        self.inputs
            .iter()
            .any(|input| !input.schema.types.is_empty() && !input.schema.has_only_times)
    }

    pub fn declared_type(&self, column: &FlowColumn) -> DeclaredType {
        use Metadata::{Offset, Partition, Timestamp};
        match column {
            FlowColumn::Of(input, Origin::Path(path)) => {
                let input = self.inputs.get(*input);
                input.map(|it| it.schema.type_at(path)).unwrap_or_default()
            }
            FlowColumn::Of(_, Origin::EventTime | Origin::Own(Timestamp | Partition | Offset)) => {
                DeclaredType::BIGINT
            }
            FlowColumn::WindowStart | FlowColumn::WindowEnd => DeclaredType::INSTANT,
            _ => DeclaredType::Unknown,
        }
    }

    /// True if the rows cannot have a field with the name of this input. The name then stands for
    /// the input, as in `t['x']`. False for an aggregated input, whose source rows may have had the
    /// field.
    pub fn lacks(&self, input: usize, path: &[PathStep]) -> bool {
        let is_known = |it: &InputName| it.schema.is_closed && !it.schema.is_aggregated;
        self.inputs.get(input).is_some_and(is_known) && !self.inputs.iter().any(|it| it.has(path))
    }

    /// The input that is known to have the column at the start of `path`. Fails if several have it.
    pub fn owner(&self, path: &[PathStep]) -> Result<Option<usize>, String> {
        let mut owners = self.inputs.iter().enumerate().filter(|it| it.1.has(path));
        match (owners.next(), owners.next()) {
            (Some((_, one)), Some((_, other))) => Err(format!(
                "'{}' is ambiguous; help: begin it with {}. or {}.",
                path_text(path),
                one.name,
                other.name
            )),
            (first, _) => Ok(first.map(|(number, _)| number)),
        }
    }

    /// Fails with "no such column" if the input's schema is closed. Call this for undeclared names.
    pub(crate) fn check_open(&self, input: usize, path: &[PathStep]) -> Result<(), String> {
        let is_closed = self.inputs.get(input).is_some_and(|it| it.schema.is_closed);
        let Some(PathStep::Field(name)) = path.first().filter(|_| is_closed) else {
            return Ok(());
        };
        // Allow `value` in a computed column: a plain format's only field has this name, whatever
        // its column is called.
        if name == "_key" || name == "value" && !self.expanding.is_empty() {
            return Ok(());
        }
        let all = self.inputs.iter().flat_map(|input| &input.schema.columns);
        let all: Vec<&str> = all
            .map(String::as_str)
            .filter(|it| !InternalNames::is_reserved(it))
            .collect();
        let is_aggregated = self
            .inputs
            .get(input)
            .is_some_and(|it| it.schema.is_aggregated);
        if is_aggregated && did_you_mean(name, all.iter().copied()).is_none() {
            let known = all.join(", ");
            return Err(format!(
                "'{name}' is neither in GROUP BY nor in an aggregate; help: the columns are {known}"
            ));
        }
        let advice = did_you_mean(name, all.iter().copied().filter(|known| known != name));
        let mut advice = advice.unwrap_or_else(|| match all.is_empty() {
            true => "name a topic after FROM".to_owned(),
            false => format!("the columns are {}", all.join(", ")),
        });
        let is_element = |input: &&InputName| input.schema.needs_name && !input.schema.is_closed;
        if let Some(element) = self.inputs.iter().rfind(is_element) {
            advice = format!(
                "a field of '{0}' is written {0}.{name}; {advice}",
                element.name
            );
        }
        Err(format!("there is no column '{name}' here; help: {advice}"))
    }

    /// The slot of a flow's column. A new column gets a new slot.
    pub fn slot(&mut self, column: FlowColumn) -> usize {
        // A window bound uses all inputs, since it is known only after they are joined.
        match &column {
            FlowColumn::Of(input, _) => _ = self.used_inputs.insert(*input),
            FlowColumn::WindowStart | FlowColumn::WindowEnd => {
                self.used_inputs.extend(0..self.inputs.len())
            }
        }
        let columns = self.columns.get_or_insert_default();
        columns
            .iter()
            .position(|known| *known == column)
            .unwrap_or_else(|| {
                columns.push(column);
                columns.len() - 1
            })
    }
}

pub fn is_proctime(path: &[PathStep]) -> bool {
    matches!(path, [PathStep::Field(name)] if name == PROCTIME)
}

impl InputName {
    /// True if a path begins with a column that the input is known to have.
    fn has(&self, path: &[PathStep]) -> bool {
        matches!(path.first(), Some(PathStep::Field(name)) if self.schema.columns.contains(name))
    }
}

/// Strips a leading qualifier that is one of `names`, if a field follows it. Returns its index in
/// `names`, and the rest of the path.
fn qualifier<'n, 'p>(
    mut names: impl Iterator<Item = &'n String>,
    path: &'p [PathStep],
) -> (Option<usize>, &'p [PathStep]) {
    if let [PathStep::Field(first), rest @ ..] = path
        && let Some(PathStep::Field(_)) = rest.first()
        && let Some(found) = names.position(|name| name == first)
    {
        return (Some(found), rest);
    }
    (None, path)
}
