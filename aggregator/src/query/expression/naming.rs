//! Resolves the names in an expression to inputs, pattern steps and record metadata.

use super::{Node, StaticType};
use crate::formats::decode::naming::{FlowColumn, InputName, Metadata, Naming, Origin, TimeField};
use crate::formats::decode::{PathStep, path_text};
use crate::query::declaration::Declaration;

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
            "key" if is_table => (Origin::Own(Metadata::Key), StaticType::Unknown),
            "_key" => (Origin::Own(Metadata::Key), StaticType::Unknown),
            "_timestamp" => (Origin::Own(Metadata::Timestamp), StaticType::Number),
            "_partition" => (Origin::Own(Metadata::Partition), StaticType::Number),
            "_offset" => (Origin::Own(Metadata::Offset), StaticType::Number),
            "_topic" => (Origin::Own(Metadata::Topic), StaticType::String),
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

impl From<Metadata> for Node {
    fn from(metadata: Metadata) -> Node {
        match metadata {
            Metadata::Key => Node::Key,
            Metadata::Timestamp => Node::Timestamp,
            Metadata::Partition => Node::Partition,
            Metadata::Offset => Node::Offset,
            Metadata::Topic => Node::Topic,
            Metadata::Header(name) => Node::Header(name),
        }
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
