//! Extracts the filter and the order by which a query can skip zones (offset ranges) of an input.

use std::cmp::Ordering;

use streamgauge_common::value::Value;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::format::{FORMATS, Format};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::expression::ranges::{Extent, Kind, Leaf, Monotone, Necessary};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Kind as Operator, Output, Tree};
use streamgauge_sql::OrderKey;

use super::index::Zone;
use super::zone_builder::{IndexedField, PATH_STEPS_MAX, read_format};

/// A position in the sort order. Rows with greater scores come first.
pub(super) type Score = i128;

/// The score offsets of strings and times: ORDER BY sorts numbers, then strings, then times.
const TEXTS: Score = 1 << 65;
const TIMES: Score = 1 << 66;

#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    filter: Necessary,
    /// The first sort key, if the query is a top-N of records.
    order: Option<(Monotone, OrderKey)>,
    /// The column for which the zones' value bounds are requested from the broker.
    pub field: Option<(Leaf, IndexedField)>,
}

impl Demand {
    /// Derives the demand of input `number`; `None` if no record may be skipped. `format` is the
    /// input's format as text, if the broker can decode it.
    pub fn of(
        plan: &Plan,
        number: usize,
        order: Option<&OrderKey>,
        format: Option<&str>,
    ) -> Option<Demand> {
        let tree = plan.tree.as_ref().filter(|_| plan.latest.is_none())?;
        let (input, scan) = (tree.inputs.get(number)?, tree.scans.get(number)?);
        // Skip nothing if even a filtered record may replace a row, or prove that a field exists.
        let checks_names = scan.outer_names.iter().any(|it| !it.tables.is_empty());
        if scan.is_changelog() || input.is_table || checks_names {
            return None;
        }
        let columns = loaded(tree, scan.parent.node, &input.monotone_columns());
        let of_records = (scan.filter.iter())
            .map(|it| Necessary::of(&it.node, true, &|slot| input.monotone_field(slot)));
        let of_columns = (input.filter.0.iter())
            .map(|it| Necessary::of(&it.node, true, &|slot| columns.get(slot)?.clone()));
        let filter = Necessary::All(of_records.chain(of_columns).collect());
        let order = order.and_then(|key| Some((sorted(tree, &key.column)?, key.clone())));

        let mut compared = filter.comparisons();
        // Prefer time fields: one only compared with a large number may be an id or a size.
        compared.sort_by_key(|(value, _)| !value.reads_time());
        let compared = compared
            .into_iter()
            .map(|(value, excluded)| (value, excluded.is_lt()));
        let used = compared.chain(order.iter().map(|(value, key)| (value, key.is_descending)));
        let fields = used.filter_map(|(value, needs_only_max)| {
            let field = match &value.leaf {
                Leaf::Offset => return None,
                Leaf::Timestamp if needs_only_max && value.is_plain() => return None,
                Leaf::Timestamp => IndexedField::default(),
                Leaf::Field(_) if input.rows.unnests() => return None,
                Leaf::Field(path) => indexed(path, format?)?,
            };
            Some((value.leaf.clone(), field))
        });
        let field = fields.min_by_key(|(leaf, _)| *leaf == Leaf::Timestamp);
        let has_bounds = |leaf: &Leaf| {
            !matches!(leaf, Leaf::Field(_)) || field.as_ref().is_some_and(|it| it.0 == *leaf)
        };
        Some(Demand {
            order: order.filter(|(value, _)| has_bounds(&value.leaf)),
            filter,
            field,
        })
    }

    /// Excludes the records with timestamps from `end_ms` on. Zones then use timestamp bounds, so
    /// that a scan limit is not spent on the newest, excluded records.
    pub fn until(mut self, end_ms: i64) -> Demand {
        let end = Necessary::NotBeyond(
            Leaf::Timestamp.into(),
            Ordering::Greater,
            Value::Int(end_ms.saturating_sub(1)),
        );
        self.order
            .take_if(|(value, _)| matches!(value.leaf, Leaf::Field(_)));
        Demand {
            filter: Necessary::All(vec![self.filter, end]),
            field: Some((Leaf::Timestamp, IndexedField::default())),
            order: self.order,
        }
    }

    pub fn can_skip(&self) -> bool {
        self.has_order() || !self.filter.comparisons().is_empty()
    }

    pub fn has_order(&self) -> bool {
        self.order.is_some()
    }

    /// True if the score of a zone is its greatest timestamp.
    pub fn is_newest_first(&self) -> bool {
        self.order.as_ref().is_none_or(|(value, key)| {
            value.leaf == Leaf::Timestamp && value.is_plain() && key.is_descending
        })
    }

    pub fn may_match(&self, zone: &Zone) -> bool {
        self.filter.may_hold(&|leaf| self.extents(leaf, zone))
    }

    /// The greatest score that a row of the zone can have.
    pub fn score(&self, zone: &Zone) -> Score {
        let Some((value, key)) = self.order.as_ref().filter(|_| !self.is_newest_first()) else {
            return zone.max_timestamp.into();
        };
        if key.nulls_first && !value.is_plain() {
            return Score::MAX;
        }
        let extents = self.extents(&value.leaf, zone).into_iter();
        let images = extents.flat_map(|it| value.image(it));
        let best = images.map(|it| scores(it, key).1).max();
        best.unwrap_or(Score::MIN)
    }

    /// The least score of a row whose first sort key is within `extent`. `None` without an order.
    pub fn least_score(&self, extent: Extent) -> Option<Score> {
        Some(scores(extent, &self.order.as_ref()?.1).0)
    }

    fn extents(&self, leaf: &Leaf, zone: &Zone) -> Vec<Extent> {
        if self.field.as_ref().is_some_and(|it| it.0 == *leaf) {
            return zone.values.clone();
        }
        vec![match leaf {
            Leaf::Timestamp => Extent::of_numbers(i64::MIN, zone.max_timestamp),
            Leaf::Offset => Extent::of_numbers(zone.offsets.start, zone.offsets.end - 1),
            Leaf::Field(_) => Kind::Unknown.into(),
        }]
    }
}

/// The least and the greatest score of the values in an extent.
fn scores(extent: Extent, key: &OrderKey) -> (Score, Score) {
    let (min, max) = (Score::from(extent.min), Score::from(extent.max));
    let (min, max) = match extent.kind {
        Kind::Epoch(_) | Kind::Small | Kind::Number => (min, max),
        Kind::Instant | Kind::WallClock => (TIMES + min, TIMES + max),
        Kind::Null if key.nulls_first => return (Score::MAX, Score::MAX),
        Kind::Null | Kind::Unreadable => return (Score::MIN, Score::MIN),
        // The sort position of a string such as `NaN` depends on the other rows.
        Kind::Invalid | Kind::EpochText(_) if !key.nulls_first => return (Score::MIN, TEXTS),
        _ => return (Score::MIN, Score::MAX),
    };
    match key.is_descending {
        true => (min, max),
        false => (-max, -min),
    }
}

/// The format as text for the broker: its name, or else `written` if that parses to it.
pub(super) fn format_text<'t>(format: &Format, written: Option<&'t str>) -> Option<&'t str> {
    let named = FORMATS.iter().find(|it| it.1 == format).map(|it| it.0);
    named.or_else(|| written.filter(|it| read_format(it).as_ref() == Some(format)))
}

fn indexed(path: &[PathStep], format: &str) -> Option<IndexedField> {
    let names = path.iter().map(|step| match step {
        PathStep::Field(name) => Some(name.clone()),
        PathStep::Element(_) => None,
    });
    let (path, format): (Vec<_>, _) = (names.collect::<Option<_>>()?, format.to_owned());
    (1..=PATH_STEPS_MAX)
        .contains(&path.len())
        .then_some(IndexedField { path, format })
}

/// Rearranges the columns of a node's input, so that they are indexed by the node's slots.
pub(super) fn loaded(
    tree: &Tree,
    node: usize,
    columns: &[Option<Monotone>],
) -> Vec<Option<Monotone>> {
    let slots = tree.nodes.get(node).map_or(&[][..], |it| &it.slots[0]);
    let column = |slot| {
        columns
            .get(slots.iter().position(|it| *it == slot)?)?
            .clone()
    };
    let count = slots.iter().max().map_or(0, |it| it + 1);
    (0..count).map(column).collect()
}

/// Traces the result column `name` back to a monotone function of the source record. `None` unless
/// each result is computed from one record.
fn sorted(tree: &Tree, name: &str) -> Option<Monotone> {
    let ([input], [scan]) = (&tree.inputs[..], &tree.scans[..]) else {
        return None;
    };
    let (mut at, mut values) = (scan.parent.node, input.monotone_columns());
    // For each column that is an object: its member called `name`.
    let mut members = Vec::new();
    loop {
        let node = tree.nodes.get(at)?;
        let (slots, member_slots) = (loaded(tree, at, &values), loaded(tree, at, &members));
        let computed = |it: &Expression| Monotone::of(&it.node, &|slot| slots.get(slot)?.clone());
        let named = |all: &[(String, Expression)]| computed(&all.iter().find(|it| it.0 == name)?.1);
        let value = |output: &Output| match output {
            Output::Column(slot) => slots.get(*slot)?.clone(),
            Output::Expression(_, expression) => computed(expression),
            Output::Offset => Some(Leaf::Offset.into()),
            _ => None,
        };
        let member = |output: &Output| match output {
            Output::Column(slot) => member_slots.get(*slot)?.clone(),
            Output::Record(members) => named(members),
            Output::Object { members, .. } => value(&members.iter().find(|it| it.0 == name)?.1),
            _ => None,
        };
        let outputs = match (&node.kind, &tree.selection) {
            (Operator::Calc(calc), _) => &calc.outputs,
            (Operator::Sink { updates: false }, Some(selection)) => return named(&selection.value),
            (Operator::Sink { updates: false }, None) => return member_slots.first()?.clone(),
            _ => return None,
        };
        values = outputs.iter().map(value).collect();
        members = outputs.iter().map(member).collect();
        at = node.parent?.node;
    }
}
