//! Derives the key and the time of joined rows.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_formats::decode::naming::{Metadata, Origin};

use super::{Context, Key, KeyPart, Lineage, Rows};
use crate::declaration::JoinKind;
use crate::logical::{ColumnRef, Firing, Join, JoinBound, Operator, Relation, Role};

const NO_BOUND: &str = "a join without a bound on time gives its rows no time; help: bound it by \
                        an interval, or join the results of windows on window_end";
/// The reason why a revised outer join has no key: a row's record key changes when the row gains or
/// loses its match.
const REVISED_OUTER: &str = "the rows of an outer join change their keys when they are revised";
const FULL: &str = "either side of a full join may lack the key";

/// An equality in the join condition between a value of the left side and one of the right.
struct Equality {
    name: String,
    sides: [Lineage; 2],
}

impl Relation {
    pub fn joined(&self, join: &Join, context: &Context<'_>) -> Result<Rows, &'static str> {
        let (equalities, left) = (self.equalities(join), self.inputs[0].rows(context)?);
        if join.bound.is_temporal() {
            return Ok(self.looked_up(join, left, &equalities));
        }
        let mut sides = [left, self.inputs[1].rows(context)?];
        let (on_bounds, equalities): (Vec<_>, Vec<_>) =
            (equalities.into_iter()).partition(|it| sides[0].role(&it.sides[0]).is_some());
        let is_on_window = on_bounds.iter().any(|it| {
            let role = sides[0].role(&it.sides[0]);
            role != Some(Role::WindowStart) && role == sides[1].role(&it.sides[1])
        });
        let has_same_time = is_on_window || join.bound == JoinBound::Window;
        let timed = match has_same_time {
            true => side_with_all_windows(join, &sides),
            false => side_with_time(join)?,
        };
        if !self.applies_subquery() {
            sides[0].nest_key("left");
            sides[1].nest_key("right");
        }
        let [left, right] = &sides;
        let has_windows = left.windows.is_some() && right.windows.is_some();
        let timed = timed.filter(|_| has_windows);
        let is_inner = join.kind == JoinKind::Inner;
        let mut rows = match timed {
            Some(side) => sides[side].clone(),
            None => left.clone().at_any_time(),
        };
        rows.key = match join.kind {
            JoinKind::Full => Key::Missing(FULL),
            _ if !is_inner && self.updates() => Key::Missing(REVISED_OUTER),
            _ => joined_key(join.kind, &sides, &equalities),
        };
        rows.are_samples = false;
        rows.is_complete &= !is_inner && join.kind != JoinKind::Full;
        rows.follows_watermark =
            join.bound != JoinBound::None || left.follows_watermark && right.follows_watermark;
        rows.times = [&left.times[..], &right.times].concat();
        rows.fields = [&left.fields[..], &right.fields].concat();
        let Some(other) = timed.map(|side| &sides[1 - side]) else {
            return Ok(rows.at_any_time());
        };
        if has_same_time && is_inner {
            let is_alike = other.windows == rows.windows;
            let bounds = other.bounds.iter().cloned();
            (rows.bounds).extend(bounds.filter(|it| is_alike || it.1 != Role::WindowStart));
            (rows.aggregates).extend(other.aggregates.iter().filter(|_| is_alike).cloned());
            (rows.formulas).extend(other.formulas.iter().filter(|_| is_alike).cloned());
        }
        Ok(rows)
    }

    fn looked_up(&self, join: &Join, mut rows: Rows, equalities: &[Equality]) -> Rows {
        if self.inputs[0].updates() && !self.applies_subquery() {
            rows.nest_key("left");
        }
        if let Key::Missing(_) = rows.key
            && rows.windows.is_none()
        {
            let parts = equalities.iter().map(|it| it.key_part(join.kind));
            rows.key = Key::Joined(parts.collect());
        }
        rows.is_complete &= join.kind == JoinKind::Left;
        match self.inputs[1].has_one_row_for(equalities) {
            true => rows,
            false => rows.multiplied(),
        }
    }

    /// True if the equalities cover this table's whole key, so that at most one row matches.
    fn has_one_row_for(&self, equalities: &[Equality]) -> bool {
        let is_given = |column: Lineage| equalities.iter().any(|it| it.sides[1] == column);
        let is_named = |name: &String| is_given(self.named(name));
        match &self.operator {
            Operator::Scan(scan) => {
                is_given(self.lineage(&ColumnRef::Of(0, Origin::Own(Metadata::Key))))
                    || !scan.primary_key.is_empty() && scan.primary_key.iter().all(is_named)
            }
            Operator::Rank(rank) if rank.limit == Some(1) => (rank.partition_by.iter())
                .all(|it| is_given(self.inputs[0].lineage_of(&it.expression))),
            Operator::Aggregate(it) if it.firing == Firing::Continuous => {
                it.group_by.iter().all(|group| is_named(&group.name))
            }
            Operator::Filter(_) | Operator::Project(_) => {
                self.inputs[0].has_one_row_for(equalities)
            }
            _ => false,
        }
    }

    fn equalities(&self, join: &Join) -> Vec<Equality> {
        let width = self.inputs[0].scope().len();
        let is_right = |operand: &_| {
            let inputs = self.inputs_of(operand).ok()?;
            let (first, last) = (*inputs.first()? >= width, *inputs.last()? >= width);
            (first == last).then_some(last)
        };
        Vec::from_iter(join.on.conjuncts().iter().filter_map(|part| {
            let (BinaryOperator::Eq, mut operands) = part.compared()? else {
                return None;
            };
            match (is_right(&operands[0])?, is_right(&operands[1])?) {
                (false, true) => {}
                (true, false) => operands.reverse(),
                _ => return None,
            }
            let left = ColumnRef::of(&operands[0]);
            Some(Equality {
                name: left.name().unwrap_or(&operands[0].text).to_owned(),
                sides: [self.lineage(&left), self.lineage_of(&operands[1])],
            })
        }))
    }
}

/// For a join whose matching rows have the same time, returns a side whose windows contain all
/// joined rows.
fn side_with_all_windows(join: &Join, sides: &[Rows; 2]) -> Option<usize> {
    let step_ms = |side: usize| sides[side].windows.as_ref()?.step_ms(0);
    match join.kind {
        JoinKind::Inner => Some(usize::from(step_ms(1) > step_ms(0))),
        JoinKind::Left => Some(0),
        JoinKind::Right => Some(1),
        JoinKind::Full => (sides[0].windows == sides[1].windows).then_some(0),
    }
}

/// Returns the side that gives each joined row its time, if matching rows are a fixed time apart.
fn side_with_time(join: &Join) -> Result<Option<usize>, &'static str> {
    let JoinBound::Interval {
        before_ms,
        after_ms,
    } = join.bound
    else {
        return Err(NO_BOUND);
    };
    let side = join.time_of.unwrap_or(usize::from(after_ms > 0));
    let keeps_other = [join.kind.keeps_right(), join.kind.keeps_left()][side];
    Ok((before_ms.saturating_add(after_ms) == 0 && !keeps_other).then_some(side))
}

/// Combines the keys of both sides of a join. A side without a key contributes nothing.
fn joined_key(kind: JoinKind, sides: &[Rows; 2], equalities: &[Equality]) -> Key {
    let first = usize::from(kind == JoinKind::Right);
    let mut parts: Vec<KeyPart> = Vec::new();
    for side in [first, 1 - first] {
        let (Key::Shared(own) | Key::Unique(own)) = &sides[side].key else {
            continue;
        };
        for part in own {
            let mut part = part.clone();
            let equal = equalities.iter().filter(|it| part.has(&it.sides[side]));
            let others = Vec::from_iter(equal.map(|it| it.sides[1 - side].clone()));
            match (kind, side == first) {
                (JoinKind::Inner, _) => part.columns.extend(others),
                // In an outer join, the columns of the second side are NULL in an unmatched row.
                (_, false) if !others.is_empty() => part.columns = others,
                _ => {}
            }
            if parts.iter().all(|known| !known.is_same(&part)) {
                parts.push(part);
            }
        }
    }
    match sides.each_ref().map(|side| &side.key) {
        [Key::Unique(_), Key::Unique(_)] => Key::Unique(parts),
        [Key::Shared(_) | Key::Unique(_), _] | [_, Key::Shared(_) | Key::Unique(_)] => {
            Key::Shared(parts)
        }
        [Key::Joined(earlier), _] => Key::Joined(earlier.clone()),
        _ => Key::Joined(equalities.iter().map(|it| it.key_part(kind)).collect()),
    }
}

impl Equality {
    fn key_part(&self, kind: JoinKind) -> KeyPart {
        let [left, right] = self.sides.clone();
        KeyPart {
            name: self.name.clone(),
            columns: match kind {
                JoinKind::Left => vec![left],
                JoinKind::Right => vec![right],
                JoinKind::Inner | JoinKind::Full => vec![left, right],
            },
            path: Vec::new(),
        }
    }
}
