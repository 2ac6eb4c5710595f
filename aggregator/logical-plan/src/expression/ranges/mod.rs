//! Uses the value ranges (extents) of columns to prove that a set of records cannot match a filter.

mod extent;
mod monotone;

use std::cmp::Ordering;

use streamgauge_common::value::Value;

use super::{Comparison, Node};
pub use extent::{Extent, Kind};
pub use monotone::{Leaf, Monotone, Slots};

/// Each item of an IN list is compared with each extent, so a longer list is ignored.
const LIST_ITEMS_MAX: usize = 32;

/// A necessary condition for a filter to be true, made of its comparisons with times.
#[derive(Clone, Debug, Default)]
pub enum Necessary {
    #[default]
    Nothing,
    All(Vec<Necessary>),
    Any(Vec<Necessary>),
    /// The value must be comparable with the constant, and must not have this ordering to it.
    NotBeyond(Monotone, Ordering, Value<'static>),
    IsNull(Leaf),
}

impl Necessary {
    /// Derives a necessary condition for `node` to evaluate to `truth`.
    pub fn of(node: &Node, truth: bool, slots: Slots<'_>) -> Necessary {
        let each =
            |parts: &[Node]| Vec::from_iter(parts.iter().map(|it| Necessary::of(it, truth, slots)));
        let compared = |comparison, left, right, truth| {
            Necessary::of_comparison(comparison, [left, right], truth, slots).unwrap_or_default()
        };
        match node {
            Node::Not(inner) => Necessary::of(inner, !truth, slots),
            Node::And(parts) => Necessary::junction(each(parts), truth),
            Node::Or(parts) => Necessary::junction(each(parts), !truth),
            Node::Compare(comparison, left, right) => compared(*comparison, left, right, truth),
            Node::Between {
                value,
                low,
                high,
                negated,
                ..
            } => {
                let is_within = truth != *negated;
                let above = compared(Comparison::GreaterOrEqual, value, low, is_within);
                let below = compared(Comparison::LessOrEqual, value, high, is_within);
                Necessary::junction(vec![above, below], is_within)
            }
            Node::InList {
                needle,
                list,
                negated,
                ..
            } if truth != *negated && list.len() <= LIST_ITEMS_MAX => {
                let equal = |it| compared(Comparison::Equal, needle, it, true);
                Necessary::junction(list.iter().map(equal).collect(), false)
            }
            Node::IsNull(inner, negated) if truth != *negated => Monotone::of(inner, slots)
                .filter(Monotone::is_plain)
                .map_or(Necessary::Nothing, |it| Necessary::IsNull(it.leaf)),
            _ => Necessary::Nothing,
        }
    }

    fn junction(parts: Vec<Necessary>, needs_all: bool) -> Necessary {
        let is_nothing = |it: &Necessary| matches!(it, Necessary::Nothing);
        match needs_all {
            true if !parts.iter().all(is_nothing) => Necessary::All(parts),
            false if !parts.iter().any(is_nothing) => Necessary::Any(parts),
            _ => Necessary::Nothing,
        }
    }

    fn of_comparison(
        comparison: Comparison,
        [left, right]: [&Node; 2],
        truth: bool,
        slots: Slots<'_>,
    ) -> Option<Necessary> {
        let (value, constant, is_mirrored) = match right.constant() {
            Some(constant) => (Monotone::of(left, slots)?, constant, false),
            None => (Monotone::of(right, slots)?, left.constant()?, true),
        };
        let is_about_time = match Extent::of(&constant).kind {
            Kind::Instant | Kind::WallClock | Kind::Epoch(_) => true,
            kind => kind.is_number() && value.reads_time(),
        };
        let takes_null = matches!(
            comparison,
            Comparison::DistinctFrom | Comparison::NotDistinctFrom
        );
        if !is_about_time || takes_null {
            return None;
        }
        let sides = [Ordering::Less, Ordering::Greater].into_iter();
        let excluded = sides.filter(|side| comparison.holds(*side) != truth);
        let parts = excluded.map(|side| {
            let side = if is_mirrored { side.reverse() } else { side };
            Necessary::NotBeyond(value.clone(), side, constant.clone())
        });
        Some(Necessary::junction(parts.collect(), true))
    }

    /// Each compared value, with the ordering to its constant that the condition rules out.
    pub fn comparisons(&self) -> Vec<(&Monotone, Ordering)> {
        match self {
            Necessary::All(parts) | Necessary::Any(parts) => {
                parts.iter().flat_map(Necessary::comparisons).collect()
            }
            Necessary::NotBeyond(value, side, _) => vec![(value, *side)],
            Necessary::Nothing | Necessary::IsNull(_) => Vec::new(),
        }
    }

    /// Returns false only if no record with columns within `extents` can match the filter.
    pub fn may_hold(&self, extents: &dyn Fn(&Leaf) -> Vec<Extent>) -> bool {
        match self {
            Necessary::Nothing => true,
            Necessary::All(parts) => parts.iter().all(|it| it.may_hold(extents)),
            Necessary::Any(parts) => parts.iter().any(|it| it.may_hold(extents)),
            Necessary::IsNull(leaf) => (extents(leaf).iter())
                .any(|it| matches!(it.kind, Kind::Null | Kind::Invalid | Kind::Unknown)),
            Necessary::NotBeyond(value, side, constant) => {
                // As in `ScanBounds`, a lower bound treats record timestamps as epoch milliseconds.
                let is_in_ms = value.leaf == Leaf::Timestamp && value.is_plain() && side.is_lt();
                let time = constant.instant().filter(|_| is_in_ms);
                let constant = time.map_or(constant.reborrow(), |it| Value::Int(it.0));
                let extents = extents(&value.leaf).into_iter();
                let mut images = extents.flat_map(|it| value.image(it));
                !images.all(|it| is_excluded(it, *side, &constant))
            }
        }
    }
}

/// True if every value in the extent has the ordering `side` to `constant` (a time or a number), or
/// is not comparable with it.
fn is_excluded(extent: Extent, side: Ordering, constant: &Value<'_>) -> bool {
    match (extent.kind, constant) {
        // Strings are compared by bytes unless both are times, so the extent proves nothing.
        (Kind::Invalid | Kind::EpochText(_), Value::String(_)) => false,
        (Kind::Null | Kind::Invalid | Kind::Unreadable, _) => true,
        (Kind::Small, _) if !constant.is_number() => true,
        (Kind::Number, _) if !constant.is_number() => false,
        _ => extent.ends().is_some_and(|ends| {
            let order = |end: &Value<'_>| {
                (end.compare_as_written(constant)).or_else(|| end.compare_with_epoch(constant))
            };
            Extent::spanning(&ends).is_some() && ends.iter().all(|end| order(end) == Some(side))
        }),
    }
}
