//! Traces the list of an UNNEST to its place in the records of a topic.

use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::Origin;

use super::columns::Source;
use super::{ColumnRef, Elements, Operator, Relation};

/// A field of a topic's records. Lists on its way add no name.
#[derive(Clone, Debug)]
pub struct RecordField {
    pub topic: String,
    pub names: Vec<String>,
}

impl Relation {
    /// The list that this UNNEST expands, unless the query computes it.
    pub fn unnested_list(&self) -> Option<RecordField> {
        let (Operator::Unnest(unnest), [input]) = (&self.operator, &self.inputs[..]) else {
            return None;
        };
        let Elements::List(list) = &unnest.elements else {
            return None;
        };
        input.record_field(&input.column(list))
    }

    fn record_field(&self, column: &ColumnRef) -> Option<RecordField> {
        let ColumnRef::Of(_, Origin::Path(path)) = column else {
            return None;
        };
        let (mut field, path) = match (self.source_of(column), &self.operator) {
            (Source::Input(input, below), _) => return self.inputs[input].record_field(&below),
            (Source::Here, Operator::Unnest(unnest)) => {
                (self.unnested_list()?, unnest.path_in_element(path))
            }
            (Source::Here, Operator::Scan(scan)) => {
                let (topic, names) = (scan.sources.first()?.topic.clone(), Vec::new());
                (RecordField { topic, names }, &path[..])
            }
            _ => return None,
        };
        field.names.extend(names_in(path));
        Some(field)
    }
}

impl super::Unnest {
    /// A single column stands for the whole element.
    pub fn path_in_element<'p>(&self, path: &'p [PathStep]) -> &'p [PathStep] {
        match (&self.columns[..], path) {
            ([only], [PathStep::Field(first), rest @ ..]) if first == only => rest,
            _ => path,
        }
    }
}

/// The names of a path, without the positions of elements.
pub fn names_in(path: &[PathStep]) -> impl Iterator<Item = String> {
    path.iter().filter_map(|step| match step {
        PathStep::Field(name) => Some(name.clone()),
        PathStep::Element(_) => None,
    })
}
