//! ROLLUP, CUBE and GROUPING SETS, and the function GROUPING.
//!
//! Each input row is repeated for each set, with NULL for the keys that the set lacks. One
//! aggregation then groups by all keys and by the number of the set. A plain GROUP BY has one set,
//! so its rows are not repeated.

use std::collections::BTreeSet;

use streamgauge_logical_plan::declaration::COLUMNS_MAX;
use streamgauge_logical_plan::logical::{
    Aggregate, Firing, ListedRow, NamedScalar, Operator, Relation, Scalar, Unnest,
};
use streamgauge_logical_plan::syntax::{Expr, Kind, Refusal, Word};

use super::Lowering;

/// The most grouping sets of one GROUP BY, as in Flink.
const SETS_MAX: usize = 64;
/// The most arguments of GROUPING, whose result has a bit for each.
const BITS_MAX: usize = 63;
/// The most syntax nodes that GROUP BY positions, aliases and GROUPING calls may expand to.
pub(super) const WRITTEN_NODES_MAX: usize = 40_000;
/// The column with the number of a row's set, from 1.
const SET: &str = "$set";

/// A grouping set, as indexes into [`GroupingSets::keys`].
type Set = BTreeSet<usize>;

/// Resolves a GROUP BY key, such as a position, to the expression that it refers to.
pub(super) type Resolve<'r> = &'r dyn Fn(&Expr) -> Result<Expr, Refusal>;

/// The keys and the sets of one GROUP BY.
#[derive(Clone, Debug)]
pub(super) struct GroupingSets {
    /// The keys of all sets, each once.
    pub(super) keys: Vec<Expr>,
    sets: Vec<Set>,
    /// True if an empty grouping set yields a row even without input. A job emits that row only
    /// after the first record, since every partition would otherwise emit one.
    opens_totals: bool,
    /// The number of expanded syntax nodes so far, limited by [`WRITTEN_NODES_MAX`].
    written: usize,
}

impl GroupingSets {
    /// Expands the GROUP BY elements `by` into grouping sets. Errors point at `word`.
    pub(super) fn read(
        by: &[Expr],
        resolve: Resolve<'_>,
        lowering: &Lowering<'_>,
        word: &Word,
    ) -> Result<GroupingSets, Refusal> {
        let mut reader = Reader {
            keys: Vec::new(),
            written: 0,
            resolve,
            lowering,
            word,
        };
        Ok(GroupingSets {
            sets: reader.product(by)?,
            keys: reader.keys,
            opens_totals: lowering.is_bounded,
            written: reader.written,
        })
    }

    pub(super) fn has_several(&self) -> bool {
        self.sets.len() > 1
    }

    /// The keys that all sets have.
    pub(super) fn common_keys(&self) -> impl Iterator<Item = &Expr> {
        let keys = self.keys.iter().enumerate();
        keys.filter_map(|(at, key)| self.is_common(at).then_some(key))
    }

    fn is_common(&self, key: usize) -> bool {
        self.sets.iter().all(|set| set.contains(&key))
    }

    /// Rewrites a GROUPING call to a CASE expression over the number of the row's set.
    pub(super) fn grouping(
        &mut self,
        call: &Expr,
        lowering: &Lowering<'_>,
    ) -> Result<Expr, Refusal> {
        let (word, given) = (call.word(), call.arguments().unwrap_or_default());
        let position = |key: &Expr| {
            self.keys
                .iter()
                .position(|it| lowering.is_same(key.unnested(), it.unnested()))
        };
        let keys = given
            .iter()
            .map(position)
            .collect::<Option<Vec<_>>>()
            .filter(|it| !it.is_empty());
        let keys = keys.ok_or_else(|| word.refuse("GROUPING takes only keys of GROUP BY"))?;
        if keys.len() > BITS_MAX {
            return Err(word.refuse(format!("GROUPING takes at most {BITS_MAX} keys")));
        }
        let branches = (1..).zip(&self.sets).filter_map(|(id, set): (u64, _)| {
            let bits = keys.iter().map(|key| u64::from(!set.contains(key)));
            let value = bits.fold(0, |value, bit| (value << 1) | bit);
            (value > 0).then(|| [word.number(id), word.number(value)])
        });
        let branches = Vec::from_iter(branches);
        let template = format!(
            "CASE ?{} ELSE ? END",
            " WHEN ? THEN ?".repeat(branches.len())
        );
        let operands = [
            vec![word.column(&lowering.internal.free(SET))],
            branches.concat(),
            vec![word.number(0)],
        ];
        let value = match branches.is_empty() {
            true => word.nested(word.number(0)),
            false => word.node(Kind::Other, &template, &operands.concat()),
        };
        count_nodes(&mut self.written, &value, &word).map(|()| value)
    }

    /// Applies `aggregate` to each grouping set. `groups` are the keys of its `group_by` columns.
    pub(super) fn aggregated(
        &self,
        input: Relation,
        mut aggregate: Aggregate,
        groups: &[&Expr],
        word: &Word,
        lowering: &Lowering<'_>,
    ) -> Result<Relation, Refusal> {
        let place = word.place();
        if !self.has_several() {
            return Ok(input.then(Operator::Aggregate(aggregate), &place));
        }
        let null = lowering.scalar(&word.node(Kind::Literal, "NULL", &[]));
        let (mut rows, mut columns) = (vec![ListedRow::default(); self.sets.len()], Vec::new());
        for (at, key) in (0..).zip(&self.keys).filter(|it| !self.is_common(it.0)) {
            let mut all = groups.iter().zip(&mut aggregate.group_by);
            let Some((_, group)) = all.find(|(own, _)| own.is_spelled_as(key)) else {
                let refusal = word.refuse("the window must be in every grouping set");
                return Err(refusal.suggest("write it before ROLLUP, CUBE or GROUPING SETS"));
            };
            for (row, set) in rows.iter_mut().zip(&self.sets) {
                let value = set.contains(&at).then_some(&group.expression);
                row.values.push(value.unwrap_or(&null).clone());
            }
            let column = lowering.internal.free(&format!("$key_{}", group.name));
            group.expression = Scalar::column(&place, &[&column]);
            columns.push(column);
        }
        let name = &lowering.internal.free(SET);
        let set = NamedScalar::new(name, Scalar::column(&place, &[name]));
        aggregate.group_by.push(set);
        if self.opens_totals && aggregate.firing == Firing::Continuous {
            let totals = (1..).zip(&self.sets).filter(|(_, set)| set.is_empty());
            aggregate.totals = totals.map(|(id, _)| id).collect();
        }
        let mut repeated = input.then(
            Operator::Unnest(Unnest::of_rows(rows, columns, name)),
            &place,
        );
        repeated.name = "$sets".to_owned();
        Ok(repeated.then(Operator::Aggregate(aggregate), &place))
    }
}

/// Expands a GROUP BY into its sets. The parser has already limited the nesting depth.
struct Reader<'r> {
    keys: Vec<Expr>,
    written: usize,
    resolve: Resolve<'r>,
    lowering: &'r Lowering<'r>,
    word: &'r Word,
}

impl Reader<'_> {
    /// The cross product of the elements' sets: every union of one set from each element.
    fn product(&mut self, elements: &[Expr]) -> Result<Vec<Set>, Refusal> {
        let mut all = vec![Set::new()];
        self.check_columns(elements.len())?;
        for element in elements {
            // Keep the parentheses around a single expression, since `(1)` is not a position.
            let own = match element.kind() {
                Kind::Nested => vec![Set::from([self.key(element)?])],
                _ => self.element(element)?,
            };
            self.check(all.len() * own.len())?;
            all = Vec::from_iter(
                all.iter()
                    .flat_map(|set| own.iter().map(move |it| set | it)),
            );
        }
        Ok(all)
    }

    fn element(&mut self, element: &Expr) -> Result<Vec<Set>, Refusal> {
        if element.calls(&["ROLLUP", "CUBE"]) {
            return self.subsets(element);
        }
        if !element.calls(&["GROUPING"]) || !element.has_keyword(&["SETS"]) {
            return Ok(vec![self.set(element)?]);
        }
        let mut all = Vec::new();
        for element in self.list(element)? {
            all.extend(self.element(&element)?);
            self.check(all.len())?;
        }
        Ok(all)
    }

    fn list(&self, element: &Expr) -> Result<Vec<Expr>, Refusal> {
        let list = element
            .arguments()
            .filter(|it| it.len() == element.operands().len());
        let list = list.filter(|it| !it.is_empty() || matches!(element.kind(), Kind::Row));
        list.ok_or_else(|| self.word.refuse("GROUP BY has an empty column"))
    }

    /// The sets of ROLLUP or CUBE, from the largest down.
    fn subsets(&mut self, call: &Expr) -> Result<Vec<Set>, Refusal> {
        let elements = self
            .list(call)?
            .into_iter()
            .map(|element| self.set(&element));
        let elements = elements.collect::<Result<Vec<_>, _>>()?;
        let (mut all, is_cube) = (vec![Set::new()], call.calls(&["CUBE"]));
        for own in elements.iter().rev() {
            let larger = Vec::from_iter(all.iter().map(|set| set | own));
            all = [larger, if is_cube { all } else { vec![Set::new()] }].concat();
            self.check(all.len())?;
        }
        Ok(all)
    }

    /// Builds the set for a single key, or for a list of keys in parentheses.
    fn set(&mut self, element: &Expr) -> Result<Set, Refusal> {
        match element.kind() {
            Kind::Row | Kind::Nested => self
                .list(element)?
                .iter()
                .map(|key| self.key(key))
                .collect(),
            _ => Ok(Set::from([self.key(element)?])),
        }
    }

    fn key(&mut self, written: &Expr) -> Result<usize, Refusal> {
        let key = (self.resolve)(written)?;
        count_nodes(&mut self.written, &key, self.word)?;
        if let Some(known) = self
            .keys
            .iter()
            .position(|it| self.lowering.is_same(&key, it))
        {
            return Ok(known);
        }
        self.keys.push(key);
        self.check_columns(self.keys.len())?;
        Ok(self.keys.len() - 1)
    }

    fn check_columns(&self, count: usize) -> Result<(), Refusal> {
        let reason = || format!("GROUP BY has more than {COLUMNS_MAX} columns");
        match count <= COLUMNS_MAX {
            true => Ok(()),
            false => Err(self.word.refuse(reason())),
        }
    }

    fn check(&self, sets: usize) -> Result<(), Refusal> {
        if sets <= SETS_MAX {
            return Ok(());
        }
        let refusal = (self.word).refuse(format!("there are more than {SETS_MAX} grouping sets"));
        Err(refusal.suggest("list those that you need with GROUPING SETS"))
    }
}

pub(super) fn is_grouping(node: &Expr) -> bool {
    node.calls(&["GROUPING", "GROUPING_ID"])
}

fn count_nodes(written: &mut usize, expr: &Expr, word: &Word) -> Result<(), Refusal> {
    *written += expr.nodes().count();
    if *written <= WRITTEN_NODES_MAX {
        Ok(())
    } else {
        Err(too_long(word))
    }
}

pub(super) fn too_long(word: &Word) -> Refusal {
    word.refuse("the keys and GROUPING are too long once they are written out")
}
