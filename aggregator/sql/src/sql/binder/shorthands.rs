//! Expands `ORDER BY ALL` and `DISTINCT ON`, before the names in them are bound.
//!
//! `DISTINCT ON (k) … ORDER BY k, t` becomes `QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t)
//! = 1`.

use streamgauge_logical_plan::declaration::COLUMNS_MAX;
use streamgauge_logical_plan::syntax::{Binding, Expr, Refusal, Select, Word};

use super::Binder;
use super::scope::Presence;

/// The maximum number of syntax nodes that expanding DISTINCT ON may add to a SELECT.
const ADDED_NODES_MAX: usize = 10_000;

impl Binder<'_> {
    /// Expands `ORDER BY ALL` and `DISTINCT ON`. `is_shown` is true if ORDER BY sorts the results
    /// of an ad hoc query.
    pub(super) fn expand_shorthands(
        &self,
        select: &mut Select,
        is_shown: bool,
    ) -> Result<(), Refusal> {
        if let [key] = &select.tail.order_by[..]
            && select.means_all(std::slice::from_ref(key.operand()))
            && self.find(key.operand()).presence > Presence::Sampled
            && self.meaning.corrects(key)
        {
            let positions =
                (1..=select.selected.len()).map(|it| key.with_operand(key.word().number(it)));
            select.tail.order_by = match select.star() {
                None => positions.collect(),
                // Defer the expansion, because the columns of `*` are known only from the plan.
                Some(_) if is_shown => {
                    let mut all = key.operand().clone();
                    all.bind(Binding::AllOutputs);
                    vec![key.with_operand(all)]
                }
                Some(_) if select.tail.count().is_none() => Vec::new(),
                Some(_) => {
                    let refusal = key.refuse("ORDER BY ALL cannot be combined with * here");
                    return Err(refusal.suggest("name the columns"));
                }
            };
        }
        if let Some((word, keys)) = &select.distinct_on {
            // A job stores a subquery's outer values in text order. Use a span that sorts these
            // last.
            let is_stored = self.samples.is_none() && self.scopes.len() > 1;
            select.qualify = Some(first_of_each(keys, select, word)?.replaced(|it| {
                (is_stored && it.is_column() && self.is_outer(it))
                    .then(|| it.clone().with_span(usize::MAX..usize::MAX))
            }));
            if !is_shown && select.tail.count().is_none() {
                select.tail.order_by.clear();
            }
        }
        Ok(())
    }
}

fn first_of_each(keys: &[Expr], select: &Select, word: &Word) -> Result<Expr, Refusal> {
    if select.qualify.is_some() {
        let refusal = word.refuse("DISTINCT ON cannot be combined with QUALIFY");
        return Err(refusal.suggest("write one of them in a subquery"));
    }
    let mut budget = ADDED_NODES_MAX;
    let mut expression = |key: &Expr| {
        let expr = selected_by(key, select)?;
        let too_long = || word.refuse("DISTINCT ON is too long once its columns are written out");
        budget = budget
            .checked_sub(expr.nodes().count())
            .filter(|_| keys.len() <= COLUMNS_MAX)
            .ok_or_else(too_long)?;
        Ok::<_, Refusal>(expr.clone())
    };
    let keys = keys
        .iter()
        .map(&mut expression)
        .collect::<Result<Vec<_>, _>>()?;
    let mut order = Vec::new();
    for key in &select.tail.order_by {
        let value = expression(key.operand())?;
        // Skip partition keys: they order nothing, and would hide a deduplication by time.
        if !keys.iter().any(|known| known.is_spelled_as(&value)) {
            order.push(key.with_operand(value));
        }
    }
    if order.is_empty() {
        order.extend(keys.iter().map(Expr::ascending));
    }
    let number = word.over(&word.call("ROW_NUMBER", &[]), &keys, &order);
    Ok(word.infix("=", &[number, word.number(1)]))
}

/// Resolves a key that is a position or an alias to its SELECT expression; otherwise returns it.
fn selected_by<'s>(key: &'s Expr, select: &'s Select) -> Result<&'s Expr, Refusal> {
    let Some(number) = key.number() else {
        let item = select
            .items()
            .find(|it| it.alias.is_some() && it.alias() == key.name());
        return Ok(item.map_or(key, |it| &it.expr));
    };
    let mut before_star = select
        .items()
        .take(select.star().map_or(usize::MAX, |it| it.0));
    let item = before_star.find(|it| number.parse() == Ok(it.position + 1));
    item.map(|it| &it.expr)
        .ok_or_else(|| key.refuse(format!("SELECT names no column {number}")))
}
