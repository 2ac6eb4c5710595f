//! Unqualified names in a subquery, which may mean a column of the outer query.
//!
//! A topic without a schema may have any field, so the binder resolves such a name inside the
//! subquery. Only the topic's records can show that this was wrong: see [`OuterNames`].

use streamgauge_formats::decode::naming::InputName;
use streamgauge_logical_plan::logical::{OuterNames, Relation};
use streamgauge_logical_plan::syntax::Subquery;

/// Records in each scan of a lowered subquery the names that could be outer columns instead.
pub(super) fn note(inner: &mut Relation, subquery: &Subquery, outer: &Relation) {
    // A schemaless outer table matters only if the outer query reads other topics than the
    // subquery. Otherwise, both have the same fields.
    let is_shared = |topic: &str| inner.sources().any(|source| source.topic == topic);
    let has_other_topics = !outer.sources().all(|source| is_shared(&source.topic));
    let scope = outer.scope();
    let open = scope.iter().find(|it| has_other_topics && is_open(it));
    let names = Vec::from_iter(subquery.names.iter().filter_map(|name| {
        let owner = scope.iter().find(|it| declares(it, name)).or(open)?;
        Some((name.to_owned(), owner.name.clone()))
    }));
    inner.visit_scans(&mut |scan, _| {
        let noted = scan.outer_names.get_or_insert_with(|| OuterNames {
            subquery: subquery.query.word.at(),
            tables: Default::default(),
        });
        for (name, table) in names
            .iter()
            .filter(|it| !scan.schema.columns.contains(&it.0))
        {
            noted.tables.entry(name.clone()).or_insert(table.clone());
        }
    });
}

fn declares(input: &InputName, name: &str) -> bool {
    input.schema.columns.iter().any(|column| column == name)
}

fn is_open(input: &InputName) -> bool {
    !input.schema.is_closed && !input.schema.needs_name
}
