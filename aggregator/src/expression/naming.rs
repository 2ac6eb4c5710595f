//! The meaning of a name that begins with the name of an input or of a pattern's step.
//!
//! In a [flow](crate::flow), expressions are evaluated long after the records were read. So
//! everything that they take from a record, its key and headers too, becomes a [`FlowColumn`].

use std::collections::BTreeSet;

use super::time_field::TimeField;
use super::{Node, StaticType};
use crate::declaration::Declaration;
use crate::decode::{PathStep, path_text};

/// See the top of this file. By default, all names are fields of one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Naming {
    /// `from` first.
    pub inputs: Vec<InputName>,
    /// False if a name without an input is a field of the first one.
    pub needs_input: bool,
    /// True if joined records have `window_start` and `window_end`.
    pub has_window: bool,
    /// The columns so far, by slot. `None` unless the job is a flow.
    pub columns: Option<Vec<FlowColumn>>,
    /// The slots of the columns into which functions look. The inputs must keep their JSON.
    pub nested: BTreeSet<usize>,
    pub time_fields: Vec<TimeField>,
    /// The steps of a pattern, while its expressions are compiled.
    pub steps: Vec<String>,
    /// The inputs that were named since this was last cleared.
    pub used_inputs: BTreeSet<usize>,
    /// The same for steps. `None` stands for a name without a step.
    pub used_steps: BTreeSet<Option<usize>>,
}

#[derive(Clone, Debug)]
pub(crate) struct InputName {
    pub name: String,
    pub is_table: bool,
}

/// A value that expressions of a flow use.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FlowColumn {
    /// A value from the record of the input with this number.
    Of(usize, Origin),
    WindowStart,
    WindowEnd,
}

/// The place of a value in a record.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Origin {
    /// A field of the value, or the whole value.
    Path(Vec<PathStep>),
    /// The key, a header or the like.
    Own(Node),
    EventTime,
}

impl Naming {
    /// For the records of one topic, which may have a name.
    pub fn of_one(alias: Option<&str>) -> Naming {
        let input = alias.map(|name| InputName {
            name: name.to_owned(),
            is_table: false,
        });
        Naming {
            inputs: input.into_iter().collect(),
            ..Naming::default()
        }
    }

    /// Lets expressions read the time fields of a job as the job does.
    pub fn with_time_fields(self, declaration: &Declaration) -> Naming {
        Naming {
            time_fields: TimeField::of_inputs(declaration),
            ..self
        }
    }

    /// Finds out what a name stands for. `is_bare` says that its last part has no quotes.
    pub fn resolve(
        &mut self,
        path: &[PathStep],
        is_bare: bool,
    ) -> Result<(FlowColumn, StaticType), String> {
        let (step, path) = qualifier(self.steps.iter(), path);
        self.used_steps.insert(step);
        let (input, path) = qualifier(self.inputs.iter().map(|input| &input.name), path);
        let word = match path {
            [PathStep::Field(name)] if is_bare => name.to_ascii_lowercase(),
            _ => String::new(),
        };
        match (input, word.as_str()) {
            (None, "window_start") if self.has_window => {
                return Ok((FlowColumn::WindowStart, StaticType::String));
            }
            (None, "window_end") if self.has_window => {
                return Ok((FlowColumn::WindowEnd, StaticType::String));
            }
            (None, _) if self.needs_input => {
                let name = path_text(path);
                let forms = self.inputs.iter().map(|input| format!("{}.", input.name));
                let forms = forms.collect::<Vec<_>>().join(" or ");
                return Err(format!(
                    "'{name}' does not say which topic has it; begin it with {forms}"
                ));
            }
            _ => {}
        }
        let input = input.unwrap_or(0);
        let is_table = self.inputs.get(input).is_some_and(|input| input.is_table);
        let (origin, static_type) = match word.as_str() {
            "key" if is_table => (Origin::Own(Node::Key), StaticType::Unknown),
            "_key" => (Origin::Own(Node::Key), StaticType::Unknown),
            "_timestamp" => (Origin::Own(Node::Timestamp), StaticType::Number),
            "_partition" => (Origin::Own(Node::Partition), StaticType::Number),
            "_offset" => (Origin::Own(Node::Offset), StaticType::Number),
            "_topic" => (Origin::Own(Node::Topic), StaticType::String),
            "_time" if self.columns.is_some() => (Origin::EventTime, StaticType::Number),
            _ => (Origin::Path(path.to_vec()), StaticType::Unknown),
        };
        Ok((FlowColumn::Of(input, origin), static_type))
    }

    /// The slot of a flow's column. A new column gets a new slot.
    pub fn slot(&mut self, column: FlowColumn) -> usize {
        // A window is known only once all inputs are joined.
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

/// Takes one of `names` off the front of a path, if a field follows it.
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
