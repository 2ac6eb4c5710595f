//! The keys of the operators, and how a part of a key is traced from a node down to its input.

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;

use crate::tree::{Edge, Join, Kind, Loaded, Node, Output, TableOrigin, Tree};

/// How to get one value from the rows of an edge: as a column, or by computing it.
#[derive(Clone, Debug)]
pub enum Term {
    Column(usize),
    /// The value of `leaf`, evaluated after the projection nodes in `way` have been applied.
    Computed {
        way: Vec<usize>,
        leaf: Leaf,
    },
}

/// A part of a node's key; see [`key_parts`].
#[derive(Clone, Copy, Debug)]
pub struct Leaf {
    pub node: usize,
    pub side: usize,
    pub part: usize,
}

#[derive(Clone, Copy)]
pub enum Part<'t> {
    Output(&'t Output),
    Expression(&'t Expression),
}

/// The parts of the key of a node's state. For a projection, returns its outputs.
pub(super) fn key_parts(node: &Node, side: usize) -> Vec<Part<'_>> {
    let outputs = match &node.kind {
        Kind::Calc(calc) => &calc.outputs,
        Kind::Rank(rank) => &rank.partition_by,
        Kind::FirstSeen(seen) => &seen.by,
        Kind::Over(over) => &over.partition_by,
        Kind::Aggregate(it) => {
            let groups = it.aggregation.group_by.iter();
            return Vec::from_iter(groups.map(|it| Part::Expression(&it.expression)));
        }
        Kind::Join(join) => {
            return Vec::from_iter(join.keys[side].0.iter().map(|it| Part::Expression(&it.0)));
        }
        Kind::Match(found) => {
            return Vec::from_iter(found.pattern.by.iter().map(|it| Part::Expression(&it.1)));
        }
        Kind::Unnest(_)
        | Kind::Windows(_)
        | Kind::Latest { .. }
        | Kind::Sort(_)
        | Kind::TemporalFilter { .. }
        | Kind::Interleave
        | Kind::Fill(_)
        | Kind::Sink { .. } => return Vec::new(),
    };
    outputs.iter().map(Part::Output).collect()
}

impl<'t> Part<'t> {
    fn slot(self) -> Option<usize> {
        match self {
            Part::Output(Output::Column(slot)) => Some(*slot),
            Part::Output(_) => None,
            Part::Expression(expression) => expression.field_slot(),
        }
    }

    pub fn value(self, row: &'t Loaded<'_>, position: Position) -> Option<Value<'t>> {
        match self {
            Part::Output(output) => output.value(row, position).ok(),
            Part::Expression(expression) => expression.evaluate(&row.row).ok(),
        }
    }

    pub fn name(self, node: &Node) -> String {
        match self {
            Part::Expression(it) | Part::Output(Output::Expression(_, it)) => it.text().to_owned(),
            _ => (self.slot().and_then(|slot| node.names.get(slot)))
                .filter(|name| !name.is_empty())
                .map_or_else(|| "the key of the results".to_owned(), String::clone),
        }
    }
}

impl Tree {
    /// Expresses a part of a node's key as a term over the input rows of one side. `None` if those
    /// rows cannot be sharded by it.
    pub(super) fn term_of(&self, leaf: Leaf) -> Option<Term> {
        let term = self.term_as_taken(leaf)?;
        match &self.nodes[leaf.node].kind {
            Kind::Join(join) if leaf.side == 1 => term_in_table(join, term),
            _ => Some(term),
        }
    }

    /// Like `term_of`, but for a lookup's table the term applies after the table's view.
    pub(super) fn term_as_taken(&self, leaf: Leaf) -> Option<Term> {
        let node = &self.nodes[leaf.node];
        if matches!(&node.kind, Kind::Aggregate(it) if it.takes_partials) {
            return Some(Term::Column(leaf.part));
        }
        Some(match key_parts(node, leaf.side).get(leaf.part)?.slot() {
            Some(slot) => Term::Column(node.slots[leaf.side].iter().position(|it| *it == slot)?),
            None => Term::Computed {
                way: Vec::new(),
                leaf,
            },
        })
    }

    /// Rewrites a term over a keyless node's output rows as a term over its input rows.
    pub(super) fn term_below(&self, at: usize, term: &Term) -> Option<Term> {
        let node = &self.nodes[at];
        match (&node.kind, term) {
            (Kind::Sort(_) | Kind::TemporalFilter { .. } | Kind::Latest { .. }, _) => {
                Some(term.clone())
            }
            (Kind::Calc(_), Term::Column(part)) => self.term_of(Leaf {
                node: at,
                side: 0,
                part: *part,
            }),
            (Kind::Calc(calc), Term::Computed { way, leaf }) if calc.time.is_empty() => {
                Some(Term::Computed {
                    way: [&[at], &way[..]].concat(),
                    leaf: *leaf,
                })
            }
            (Kind::Unnest(it), Term::Column(column)) if *column < it.kept => Some(term.clone()),
            (Kind::Windows(_), Term::Column(column)) if *column < node.slots[0].len() => {
                Some(term.clone())
            }
            _ => None,
        }
    }

    /// The index of the part of a node's key that equals a term over the node's output rows.
    pub(super) fn part_of(&self, at: usize, term: &Term) -> Option<usize> {
        let (node, Term::Column(column)) = (&self.nodes[at], term) else {
            return None;
        };
        let (side, column) = match (&node.kind, column.checked_sub(node.slots[0].len())) {
            (Kind::Aggregate(it), _) => {
                let part = column.checked_sub(WINDOW_COLUMNS.len());
                return part.filter(|part| *part < it.aggregation.group_by.len());
            }
            (Kind::Match(_), _) => return None,
            // No part matches, since an outer join replaces the key of a missing row with NULL.
            (Kind::Join(join), None) if join.kind.keeps_right() => return None,
            (Kind::Join(join), Some(right)) if !join.kind.keeps_left() => (1, right),
            _ => (0, *column),
        };
        let slot = *node.slots[side].get(column)?;
        let mut parts = key_parts(node, side).into_iter();
        parts.position(|part| part.slot() == Some(slot))
    }

    pub(super) fn scans_at(&self, edge: Edge) -> impl Iterator<Item = usize> {
        (0..self.scans.len()).filter(move |at| self.scans[*at].parent == edge)
    }

    pub(super) fn nodes_at(&self, edge: Edge) -> impl Iterator<Item = usize> {
        (0..edge.node).filter(move |at| self.nodes[*at].parent == Some(edge))
    }
}

/// Maps a term on a join's right side to the table's rows before their view. `None` unless all
/// versions of a key have the same value for it. Versions that are records are exempt, because
/// every partition is notified of each record.
fn term_in_table(join: &Join, term: Term) -> Option<Term> {
    let Some(lookup) = &join.lookup else {
        return Some(term);
    };
    match (&lookup.origin, term) {
        (TableOrigin::Records | TableOrigin::Changes, term) => Some(term),
        (TableOrigin::Latest(rank, _, view), Term::Column(column)) => {
            let mut steps = view.0.iter().rev();
            let column = steps.try_fold(column, |column, (calc, _)| {
                Part::Output(calc.outputs.get(column)?).slot()
            })?;
            let mut key = rank.partition_by.iter();
            let is_in_key = key.any(|it| Part::Output(it).slot() == Some(column));
            is_in_key.then_some(Term::Column(column))
        }
        (TableOrigin::Latest(..), Term::Computed { .. }) => None,
    }
}
