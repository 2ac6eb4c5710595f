//! Traces the list that an UNNEST expands back to a field of a topic's records.

use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::Origin;

use super::columns::Source;
use super::{ColumnRef, Elements, Operator, Relation};

/// A field of a topic's records, as a path of names without list indices.
#[derive(Clone, Debug)]
pub struct RecordField {
    pub topic: String,
    pub names: Vec<String>,
}

impl Relation {
    /// The record field that this UNNEST expands. `None` if the query computes the list.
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
    /// Makes `path` relative to the element. If the UNNEST has a single column, that column is the
    /// whole element, so its name is stripped.
    pub fn path_in_element<'p>(&self, path: &'p [PathStep]) -> &'p [PathStep] {
        match (&self.columns[..], path) {
            ([only], [PathStep::Field(first), rest @ ..]) if first == only => rest,
            _ => path,
        }
    }
}

/// The field names in a path, without its list indices.
pub fn names_in(path: &[PathStep]) -> impl Iterator<Item = String> {
    path.iter().filter_map(|step| match step {
        PathStep::Field(name) => Some(name.clone()),
        PathStep::Element(_) => None,
    })
}
