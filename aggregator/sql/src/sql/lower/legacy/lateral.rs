//! Lowers LATERAL subqueries that equate their own columns with those of preceding tables. Each
//! becomes an ordinary subquery, joined on these equalities. Its LIMIT applies per key.

use streamgauge_logical_plan::logical::{NamedScalar, Operator, Relation};
use streamgauge_logical_plan::syntax::{Body, Refusal, Subquery, Word};

use super::correlation::in_outer_query;
use crate::sql::lower::condition::{conjunction, conjuncts};
use crate::sql::lower::joins::Joined;
use crate::sql::lower::query::Target;
use crate::sql::lower::{Lowering, outer_names};

impl Lowering<'_> {
    /// Lowers a LATERAL subquery at position `number` in FROM. `first` is the first table in FROM.
    pub(in crate::sql::lower) fn lateral(
        &mut self,
        subquery: &Subquery,
        alias: &str,
        number: usize,
        first: &Relation,
    ) -> Result<Joined, Refusal> {
        let mut select = match &subquery.query.body {
            Body::Select(select) if !select.is_aggregated() => select.clone(),
            Body::Invalid(refusal) => return Err(refusal.clone()),
            _ => return Err(unsupported(&subquery.query.word)),
        };
        let (mut own, mut on, mut keys) = (Vec::new(), Vec::new(), Vec::new());
        for part in conjuncts(select.predicate.as_ref()) {
            let (word, key) = (part.word(), format!("$key{number}_{}", keys.len()));
            match part.sides(&["="]) {
                _ if !part.is_correlated() => own.push(part),
                Some([inner, outer] | [outer, inner]) if !inner.is_correlated() => {
                    select.add_item(inner.clone(), Some(&key));
                    on.push(word.infix("=", &[word.column(&key), in_outer_query(outer, subquery)]));
                    keys.push(key);
                }
                _ => return Err(unsupported(&word)),
            }
        }
        select.predicate = conjunction(&own);
        let mut relation = self.select(&mut select, Target::default())?;
        alias.clone_into(&mut relation.name);
        outer_names::note(&mut relation, subquery, first);
        if let (Operator::Project(project), Some(_)) = (&relation.operator, &select.tail.limit)
            && let Operator::Rank(rank) = &mut relation.inputs[0].operator
        {
            let keys = project
                .columns
                .iter()
                .filter(|column| keys.contains(&column.name));
            rank.partition_by.extend(
                keys.map(|key| NamedScalar::new(&key.expression.text, key.expression.clone())),
            );
        }
        Ok((relation, on))
    }
}

fn unsupported(place: &Word) -> Refusal {
    let refusal = place.refuse("a LATERAL subquery can read the outer tables only in equalities of WHERE, and cannot aggregate");
    refusal.suggest("write a subquery with GROUP BY or ROW_NUMBER(), and join it")
}
