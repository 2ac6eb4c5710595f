//! LATERAL subqueries that equate their own columns with those of the tables before them. Such a
//! subquery is an ordinary one, joined on these equalities. Its LIMIT applies to each key.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Clauses;
use super::condition::{conjunction, conjuncts, cut};
use super::correlation::references;
use super::grouping::has_aggregate;
use super::query::{Definition, Lowering, Target};
use super::term::Term;
use crate::query::logical::{NamedScalar, Operator, Relation};

impl Lowering {
    /// `outer` has the names of the tables before the subquery. Also returns the condition of the
    /// join, whose parts AND connects.
    pub(super) fn lateral(
        &mut self,
        terms: &[Term],
        outer: &[&str],
        number: usize,
        known: &[Definition<'_>],
    ) -> Result<(Relation, Vec<Vec<Term>>), Refusal> {
        let mut clauses = Clauses::read(terms)?;
        if let Some([term, ..]) = clauses.subquery_beside_where() {
            return Err(super::subquery::misplaced(term));
        }
        let is_own = |name: &str| clauses.from.tables().any(|table| table.alias == name);
        let outer = Vec::from_iter(outer.iter().copied().filter(|name| !is_own(name)));
        let is_outer = |terms: &[Term]| references(terms, &outer).next().is_some();
        let (mut selected, mut own, mut on) = (clauses.selected.to_vec(), Vec::new(), Vec::new());
        let mut keys = Vec::new();
        for part in conjuncts(clauses.predicate.unwrap_or_default()) {
            let (inner, sign, other) = match cut(part, &["="]) {
                _ if !is_outer(part) => {
                    own.push(part);
                    continue;
                }
                Some((one, sign, other)) if !is_outer(one) => (one, sign, other),
                Some((other, sign, one)) if !is_outer(one) => (one, sign, other),
                _ => return Err(unsupported(&part[0])),
            };
            let key = sign.named(&format!("$key{number}_{}", keys.len()));
            selected.push(sign.sign(Token::Comma));
            selected.extend(
                inner
                    .iter()
                    .cloned()
                    .chain([sign.replaced("AS"), key.clone()]),
            );
            on.push([&[key.clone(), sign.clone()], other].concat());
            keys.push(key.name().unwrap_or_default().to_owned());
        }
        let is_aggregated = clauses.grouping.is_some() || has_aggregate(clauses.selected);
        if is_aggregated
            || is_outer(clauses.selected)
            || is_outer(clauses.order_by.unwrap_or_default())
        {
            return Err(unsupported(clauses.select));
        }
        let predicate = conjunction(&own);
        (clauses.selected, clauses.predicate) = (&selected[..], Some(&predicate[..]));
        let mut relation = self.block(&clauses, known, Target::default())?;
        if let (Operator::Project(project), Some(_)) = (&relation.operator, clauses.limit)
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

fn unsupported(place: &Term) -> Refusal {
    let refusal = place.refuse("a LATERAL subquery can read the outer tables only in equalities of WHERE, and cannot aggregate");
    refusal.suggest("write a subquery with GROUP BY or ROW_NUMBER(), and join it")
}
