//! Projection and limit pushdown for a statement whose only table is read from a file.

use streamgauge_formats::decode::PathStep;
use streamgauge_logical_plan::expression::Node;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Elements, Kind, Tree};

use super::{AdHoc, Settings};

/// The fields and records that a statement needs. The default is all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The top-level fields that the statement reads, as written in it. `None` if the result may
    /// depend on other fields, or on the timestamps of the records.
    pub fields: Option<Vec<String>>,
    /// Set if the statement needs only this many records from the start.
    pub records: Option<usize>,
}

impl AdHoc {
    /// The fields and records that the statement needs. The caller must ensure that it does not
    /// refer to metadata, such as `_timestamp`.
    pub fn needs(&self) -> Needs {
        let declaration = self.declaration(&Settings::default()).ok();
        let plan = declaration.and_then(|it| Plan::compile(&it).ok());
        let tree = plan.as_ref().and_then(|it| it.tree.as_ref());
        let Some(tree) = tree.filter(|it| it.inputs.len() == 1 && !self.is_script()) else {
            return Needs::default();
        };
        let limit = self.0.limit.filter(|_| self.0.order.is_empty());
        Needs {
            fields: fields_of(tree).filter(|_| self.0.columns.is_some() && is_timeless(tree)),
            records: (limit.filter(|_| copies_records(tree)))
                .map(|it| it.saturating_add(self.0.offset)),
        }
    }
}

fn fields_of(tree: &Tree) -> Option<Vec<String>> {
    let paths = tree.inputs.first()?.decoder.projection().paths().iter();
    let names = paths.map(|path| match path.first()? {
        PathStep::Field(name) => Some(name.clone()),
        PathStep::Element(_) => None,
    });
    names.collect()
}

fn is_timeless(tree: &Tree) -> bool {
    tree.nodes.iter().all(|node| match &node.kind {
        Kind::Calc(calc) => calc.time.is_empty(),
        Kind::Unnest(unnest) => !matches!(unnest.elements, Elements::Watermark),
        Kind::Aggregate(it) => {
            let mut functions = it.aggregation.functions.iter();
            it.windows.is_none() && !functions.any(|it| it.needs_position() || it.is_counter())
        }
        Kind::Sink { .. } => true,
        _ => false,
    })
}

/// True if each record yields exactly one row: there are no filters, and no expressions, which
/// could fail and drop their record.
fn copies_records(tree: &Tree) -> bool {
    let is_field = |node: &Node| match node {
        Node::Nested(inner) => matches!(**inner, Node::Field { .. }),
        _ => matches!(node, Node::Field { .. }),
    };
    tree.scans.iter().all(|it| it.filter.is_none())
        && tree.inputs.iter().all(|it| it.filter.is_empty())
        && (tree.selection.as_ref())
            .is_some_and(|it| it.value.iter().all(|it| is_field(&it.1.node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_needs_its_fields_and_the_records_of_its_limit() {
        for (sql, fields, records) in [
            (
                "SELECT k, sum(v.x) FROM t GROUP BY k LIMIT 3",
                Some("k v"),
                None,
            ),
            ("SELECT count(*) FROM t", Some(""), None),
            ("SELECT * FROM t LIMIT 3 OFFSET 1", None, Some(4)),
            ("SELECT k FROM t LIMIT 3", Some("k"), Some(3)),
            ("SELECT k + 1 FROM t LIMIT 3", Some("k"), None),
            ("SELECT k FROM t WHERE v > 1 LIMIT 3", Some("k v"), None),
            ("SELECT k FROM t ORDER BY v LIMIT 3", Some("k v"), None),
            ("SELECT last_value(v) FROM t", None, None),
            ("SELECT lag(v) OVER (ORDER BY k) FROM t", None, None),
            ("SELECT a.k FROM t a JOIN u b ON a.k = b.k", None, None),
        ] {
            let needs = AdHoc::parse(sql).unwrap().needs();
            let sorted = needs.fields.map(|mut names| {
                names.sort();
                names.join(" ")
            });
            assert_eq!(
                (sorted.as_deref(), needs.records),
                (fields, records),
                "{sql}"
            );
        }
    }
}
