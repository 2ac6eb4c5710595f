//! Evaluation over a block of records at once.
//!
//! Comparisons, logic and simple arithmetic over fields and literals are loops over columns. Any
//! other expression is evaluated row by row, with rows filled from the columns. Each result cell
//! either equals what `evaluate.rs` returns for the record, or is undecided.

use std::borrow::Cow;

use streamgauge_common::value::{Value, read_instant};
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::{Block, Outcome};
use streamgauge_formats::decode::{Field, Row};

use super::evaluate::{Comparing, EQUAL, compare};
use super::{Arithmetic, CastTarget, Comparison, Expression, Node, TimeForm};

/// One cell per record of a block. A cell is valid only if its record's outcome is `Counts`.
pub type Column<'c> = Cow<'c, [Cell]>;

/// A truth value as two bits, so that logic needs no branches. With neither set, it is UNKNOWN.
type Truth = u8;
const UNKNOWN: Truth = 0;
const FALSE: Truth = 1;
const TRUE: Truth = 2;
const UNDECIDED: Truth = 3;

impl Expression {
    /// Like [`Expression::evaluate`], for each record of a block.
    pub fn values<'c>(&self, block: &mut Block<'c>) -> Column<'c> {
        values(&self.node, block)
            .unwrap_or_else(|| self.by_rows(block, |expression, row| expression.evaluate(row).ok()))
    }

    /// 1 where [`Expression::is_present`] holds, NULL elsewhere.
    #[inline]
    pub fn presences<'c>(&self, block: &mut Block<'c>) -> Column<'c> {
        let cells = values(&self.node, block).unwrap_or_else(|| {
            self.by_rows(block, |expression, row| {
                Some(if expression.is_present(row).ok()? {
                    Value::Int(1)
                } else {
                    Value::Null
                })
            })
        });
        let presence = |cell: &Cell| match cell.is_null() {
            Some(false) => Cell::of_number(1, 0),
            _ => *cell,
        };
        cells.iter().map(presence).collect()
    }

    /// Evaluates [`Expression::evaluate_predicate`] for each record, and updates the block's
    /// outcomes.
    pub fn filter(&self, block: &mut Block<'_>) {
        const OUTCOMES: [Outcome; 4] = [
            Outcome::Filtered,
            Outcome::Filtered,
            Outcome::Counts,
            Outcome::Undecided,
        ];
        let truths = truths(&self.node, block).unwrap_or_else(|| {
            let cells = self.by_rows(block, |expression, row| {
                expression.evaluate_predicate(row).ok().map(Value::Bool)
            });
            cells.iter().map(truth_of).collect()
        });
        for (outcome, truth) in block.outcomes.iter_mut().zip(truths) {
            if *outcome == Outcome::Counts {
                *outcome = OUTCOMES[usize::from(truth & 3)];
            }
        }
    }

    #[inline]
    pub fn reads_key(&self) -> bool {
        let mut reads_key = false;
        self.node
            .visit(&mut |node| reads_key |= matches!(node, Node::Key));
        reads_key
    }

    fn by_rows<'c>(
        &self,
        block: &mut Block<'c>,
        evaluate: impl for<'r> Fn(&'r Expression, &'r Row<'_>) -> Option<Value<'r>>,
    ) -> Column<'c> {
        let (mut slots, mut keys, mut row) = (Vec::new(), &[][..], Row::new());
        self.node.visit(&mut |node| match node {
            Node::Field { slot, .. } if !slots.contains(slot) => slots.push(*slot),
            Node::Key => keys = block.keys,
            Node::Topic => row.topic = block.topic.to_owned(),
            _ => {}
        });
        row.fields = vec![Field::Value(Value::Null); block.fields.len()];
        row.record.partition = block.partition;
        let heap = block.heaps.decoded;
        let mut cell_at = |at: usize| {
            if block.outcomes[at] != Outcome::Counts {
                return None;
            }
            row.record.offset = block.heads[at].offset;
            row.record.timestamp = block.heads[at].timestamp;
            row.record.key = match keys.get(at) {
                None | Some(&Cell::NULL) => None,
                Some(key) => Some(heap.text(key)?),
            };
            for slot in &slots {
                let cell = &block.fields[*slot][at];
                row.fields[*slot] = match cell.is_computed() {
                    true => Field::Value(block.heaps.value(cell)?.into_owned()),
                    false => heap.field(cell)?,
                };
            }
            // If evaluation counted a bad value, leave the cell undecided. The value is counted
            // when the record is read again on its own.
            let value = evaluate(self, &row);
            let is_odd = row.take_counts();
            Some(block.heaps.computed.put_value(&value.filter(|_| !is_odd)?))
        };
        (0..block.heads.len())
            .map(|at| cell_at(at).unwrap_or(Cell::UNDECIDED))
            .collect()
    }
}

/// Evaluates a node over whole columns. `None` if it must be evaluated row by row.
fn values<'c>(node: &Node, block: &mut Block<'c>) -> Option<Column<'c>> {
    Some(match node {
        Node::Field { slot, .. } => block.fields.get(*slot)?.clone(),
        Node::Key => Cow::Borrowed(block.keys),
        Node::Literal(value) => {
            vec![block.heaps.computed.put_value(value); block.heads.len()].into()
        }
        Node::Cast(inner, CastTarget::Time(form), _) => {
            let mut cells = values(inner, block)?;
            let stays = |cell: &Cell| {
                *cell == Cell::NULL || *form == TimeForm::Sortable && cell.number().is_some()
            };
            if !cells.iter().all(stays) {
                for cell in cells.to_mut() {
                    match block.heaps.value(cell).map(|value| form.convert(&value)) {
                        Some(Some(time)) => *cell = block.heaps.computed.put_value(&time),
                        Some(None) => {}
                        None => *cell = Cell::UNDECIDED,
                    }
                }
            }
            cells
        }
        Node::Arithmetic(operator, left, right) => {
            let (left, right) = (values(left, block)?, values(right, block)?);
            let mut cells = vec![Cell::UNDECIDED; left.len()];
            let operands = left.iter().zip(&*right).zip(&block.outcomes);
            for (cell, ((left, right), outcome)) in cells.iter_mut().zip(operands) {
                match computed(*operator, left, right) {
                    Some(result) => *cell = result,
                    None if *outcome == Outcome::Counts => return None,
                    None => {}
                }
            }
            cells.into()
        }
        Node::Case {
            operand: None,
            branches,
            otherwise,
        } => {
            let mut cells = values(otherwise, block)?.into_owned();
            for (condition, result) in branches.iter().rev() {
                let (truths, results) = (truths(condition, block)?, values(result, block)?);
                for ((cell, truth), result) in cells.iter_mut().zip(truths).zip(&*results) {
                    match truth {
                        TRUE => *cell = *result,
                        UNDECIDED => *cell = Cell::UNDECIDED,
                        _ => {}
                    }
                }
            }
            cells.into()
        }
        _ => {
            const CELLS: [Cell; 4] = [Cell::NULL, Cell::FALSE, Cell::TRUE, Cell::UNDECIDED];
            let truths = truths(node, block)?.into_iter();
            truths.map(|truth| CELLS[usize::from(truth & 3)]).collect()
        }
    })
}

/// Applies `operator` to two cells. `None` unless they and the result are NULL or short exact
/// numbers.
#[inline]
fn computed(operator: Arithmetic, left: &Cell, right: &Cell) -> Option<Cell> {
    const SCALE_MAX: u32 = 18;
    let (Some((left, of_left)), Some((right, of_right))) = (left.number(), right.number()) else {
        let is_simple = |cell: &Cell| *cell == Cell::NULL || cell.number().is_some();
        return (is_simple(left) && is_simple(right)).then_some(Cell::NULL);
    };
    let scale = of_left.max(of_right);
    let aligned = || {
        let scaled = |number: i64, own| number.checked_mul(10i64.checked_pow(scale - own)?);
        scaled(left, of_left).zip(scaled(right, of_right))
    };
    let (mantissa, scale) = match operator {
        Arithmetic::Add => (aligned().and_then(|it| it.0.checked_add(it.1))?, scale),
        Arithmetic::Subtract | Arithmetic::Difference => {
            (aligned().and_then(|it| it.0.checked_sub(it.1))?, scale)
        }
        Arithmetic::Multiply => (left.checked_mul(right)?, of_left + of_right),
        Arithmetic::Modulo if scale == 0 => (left.checked_rem(right)?, 0),
        Arithmetic::DivideIntegers if scale == 0 => (left.checked_div(right)?, 0),
        _ => return None,
    };
    (scale <= SCALE_MAX).then(|| Cell::of_number(mantissa, scale))
}

/// Evaluates a condition over whole columns. `None` if it must be evaluated row by row.
fn truths(node: &Node, block: &mut Block<'_>) -> Option<Vec<Truth>> {
    Some(match node {
        Node::Field { .. } | Node::Literal(_) => {
            values(node, block)?.iter().map(truth_of).collect()
        }
        Node::Not(inner) => negated_if(true, truths(inner, block)?),
        Node::And(parts) => junction(FALSE, parts.iter().map(|part| truths(part, block)))?,
        Node::Or(parts) => junction(TRUE, parts.iter().map(|part| truths(part, block)))?,
        Node::Compare(comparison, left, right) => {
            let how = (*comparison, true);
            compared(how, &values(left, block)?, [left, right], block)?
        }
        Node::IsNull(inner, negated) => {
            let truth = |cell: &Cell| cell.is_null().map_or(UNDECIDED, of_bool);
            negated_if(*negated, values(inner, block)?.iter().map(truth).collect())
        }
        Node::InList {
            needle,
            list,
            set,
            negated,
        } => {
            let needles = values(needle, block)?;
            let found = |cell: &Cell| match block.heaps.value(cell) {
                Some(value) => Some(set.as_ref()?.contains(&value)?.map_or(UNKNOWN, of_bool)),
                None => Some(UNDECIDED),
            };
            if let Some(truths) = needles.iter().map(found).collect() {
                return Some(negated_if(*negated, truths));
            }
            let parts = list
                .iter()
                .map(|item| compared(EQUAL, &needles, [needle, item], block));
            negated_if(*negated, junction(TRUE, parts)?)
        }
        Node::Between {
            value,
            low,
            high,
            negated,
        } => {
            let cells = values(value, block)?;
            let mut with = |comparison, bound: &Node| {
                compared((comparison, true), &cells, [value, bound], block)
            };
            let above = with(Comparison::GreaterOrEqual, low);
            let below = with(Comparison::LessOrEqual, high);
            negated_if(*negated, junction(FALSE, [above, below].into_iter())?)
        }
        _ => return None,
    })
}

#[inline]
fn of_bool(value: bool) -> Truth {
    FALSE + Truth::from(value)
}

#[inline]
fn truth_of(cell: &Cell) -> Truth {
    match cell.boolean() {
        Some(value) => of_bool(value),
        None if *cell == Cell::NULL => UNKNOWN,
        None => UNDECIDED,
    }
}

fn negated_if(is_negated: bool, mut truths: Vec<Truth>) -> Vec<Truth> {
    if is_negated {
        truths
            .iter_mut()
            .for_each(|truth| *truth = (*truth & FALSE) << 1 | *truth >> 1);
    }
    truths
}

/// Evaluates AND (`absorbing` is FALSE) or OR (TRUE). For each record, the first part that is
/// absorbing or undecided gives the result.
fn junction(
    absorbing: Truth,
    mut parts: impl Iterator<Item = Option<Vec<Truth>>>,
) -> Option<Vec<Truth>> {
    let mut truths = parts.next()??;
    for part in parts {
        for (truth, next) in truths.iter_mut().zip(part?) {
            let joined = if next & absorbing != 0 {
                next
            } else {
                *truth & next
            };
            *truth = if *truth & absorbing != 0 {
                *truth
            } else {
                joined
            };
        }
    }
    Some(truths)
}

fn compared(
    how: Comparing,
    left: &[Cell],
    operands @ [_, right]: [&Node; 2],
    block: &mut Block<'_>,
) -> Option<Vec<Truth>> {
    let Node::Literal(literal) = right else {
        let right = values(right, block)?;
        let pairs = left.iter().zip(&*right);
        return Some(
            pairs
                .map(|(left, right)| compare_any(how, [left, right], operands, &block.heaps))
                .collect(),
        );
    };
    let right = block.heaps.computed.put_value(literal);
    let any = |left| compare_any(how, [left, &right], operands, &block.heaps);
    let by_order = [-1, 0, 1].map(|order| of_bool(how.0.holds(order.cmp(&0))));
    let [less, equal, greater] = by_order;
    // Do not compare a time literal by its bytes: equal times can be written differently.
    let is_time = matches!(literal, Value::String(text) if read_instant(text).is_some());
    if let Some(wanted) = block.heaps.text(&right)
        && less == greater
        && !is_time
    {
        let of_null = any(&Cell::NULL);
        let truths = left.iter().map(|left| match left.is_short_text() {
            true => [less, equal][usize::from(*left == right)],
            false if *left == Cell::NULL => of_null,
            false => match block.heaps.text(left) {
                Some(text) => [less, equal][usize::from(text == wanted)],
                None => any(left),
            },
        });
        return Some(truths.collect());
    }
    // For each scale that a cell may have: the factor that brings it to a common scale with the
    // literal, and the literal's mantissa at that scale.
    let scaled: [_; 8] = std::array::from_fn(|of_cell| {
        let (mantissa, scale) = right.number()?;
        let common = scale.max(of_cell as u32);
        let factor = |scale| 10i64.checked_pow(common - scale);
        Some((
            factor(of_cell as u32)?,
            mantissa.checked_mul(factor(scale)?)?,
        ))
    });
    let of_number = |left: &Cell| {
        let (mantissa, scale) = left.number()?;
        let (factor, right) = (*scaled.get(scale as usize)?)?;
        Some(by_order[(mantissa.checked_mul(factor)?.cmp(&right) as isize + 1) as usize])
    };
    Some(
        left.iter()
            .map(|left| of_number(left).unwrap_or_else(|| any(left)))
            .collect(),
    )
}

fn compare_any(
    how: Comparing,
    [left, right]: [&Cell; 2],
    operands: [&Node; 2],
    heaps: &Heaps<'_>,
) -> Truth {
    let (Some(left), Some(right)) = (heaps.value(left), heaps.value(right)) else {
        return UNDECIDED;
    };
    compare(how, &left, &right, operands).map_or(UNDECIDED, |truth| truth.map_or(UNKNOWN, of_bool))
}

impl Node {
    /// Calls `see` for this node and all its descendants.
    pub fn visit<'n>(&'n self, see: &mut dyn FnMut(&'n Node)) {
        see(self);
        let mut visit = |node: &'n Node| node.visit(see);
        match self {
            Node::Literal(_)
            | Node::Field { .. }
            | Node::Key
            | Node::WholeValue
            | Node::Timestamp
            | Node::Partition
            | Node::Offset
            | Node::Topic
            | Node::Header(_) => {}
            Node::Not(inner)
            | Node::Nested(inner)
            | Node::EventTime(inner, _)
            | Node::IsNull(inner, _)
            | Node::IsTruth(inner, ..)
            | Node::Like { text: inner, .. }
            | Node::Negate(inner)
            | Node::Cast(inner, ..) => visit(inner),
            Node::And(parts) | Node::Or(parts) | Node::Concat(parts) => {
                parts.iter().for_each(visit)
            }
            Node::Compare(_, left, right) | Node::Arithmetic(_, left, right) => {
                [&**left, right].into_iter().for_each(visit)
            }
            Node::InList { needle, list, .. } => list.iter().chain([&**needle]).for_each(visit),
            Node::Between {
                value, low, high, ..
            } => [&**value, low, high].into_iter().for_each(visit),
            Node::Case {
                operand,
                branches,
                otherwise,
            } => {
                let parts = branches.iter().flat_map(|(when, then)| [when, then]);
                parts
                    .chain(operand.as_deref())
                    .chain([&**otherwise])
                    .for_each(visit);
            }
            Node::Call(call) => call.arguments.iter().for_each(visit),
        }
    }
}
