//! Runs a block of stream records through the lookups and projections below an aggregate.
//!
//! A record that hits any special case is left undecided, and sent to merge as an event. So only
//! merge handles dead letters, late records and rows with several matches.

use std::collections::BTreeMap;
use std::fmt::Write;

use streamgauge_common::value::encode_text;
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::{Block, Outcome};
use streamgauge_logical_plan::expression::Column;
use streamgauge_logical_plan::logical::JoinBound;
use streamgauge_physical_plan::events::{Conditions, Events, JoinKey, put_as_text};
use streamgauge_physical_plan::plan::Readings;
use streamgauge_physical_plan::tree::{Broadcast, Join, Kind, Node, Output, Tree};

use super::Verdicts;
use super::dictionary::{Known, short_text};
use super::rows::{Found, Rows};
use super::tables::Table;

/// A joined block, ready for the aggregate. Records dropped by a step are marked as filtered.
pub(in crate::combine) struct Joined<'c> {
    pub readings: Readings<'c>,
    /// For each record, the dictionary number of its join key in the first lookup's table.
    pub values: Vec<Option<u32>>,
    /// The internal partition of each record's event, if the first lookup's table has cached it.
    pub routes: Vec<Option<u16>>,
    pub verdicts: Verdicts,
}

struct Joining<'c> {
    block: Block<'c>,
    times: Vec<i64>,
    values: Vec<Option<u32>>,
    routes: Vec<Option<u16>>,
    verdicts: Verdicts,
}

/// Runs a block through the steps of `way`, given its event `times` and the scan's `outcomes`.
pub(super) fn join<'c>(
    (tree, way): (&Tree, &Broadcast),
    tables: &BTreeMap<usize, Table>,
    events: &Events<'c>,
    times: Vec<i64>,
    outcomes: Vec<Outcome>,
) -> Option<Joined<'c>> {
    let mut joining = Joining {
        block: Block {
            fields: Vec::new(),
            heaps: Heaps::new(events.block.heaps.decoded),
            outcomes,
            ..events.block
        },
        times,
        values: Vec::new(),
        routes: Vec::new(),
        verdicts: Vec::new(),
    };
    let columns = events.columns().iter().map(|cells| {
        // Leave computed cells undecided: they point into a heap that the new block does not share.
        joining.block.require(cells, |cell, _| !cell.is_computed());
        joining.as_in_rows(cells.clone())
    });
    let (mut columns, mut inputs) = (Vec::from_iter(columns), way.tables.iter());
    for at in &way.steps {
        let node = &tree.nodes[*at];
        joining.load(node, columns);
        columns = match &node.kind {
            Kind::Join(join) => {
                let table = tables.get(inputs.next()?)?;
                let rows = table.rows.as_ref().ok()?;
                joining.look_up((*at, node), join, rows, table.summary.has_gaps)
            }
            Kind::Calc(calc) => {
                joining.filter(*at, &calc.filter);
                let outputs = calc.outputs.iter();
                outputs
                    .map(|it| joining.output(it))
                    .collect::<Option<_>>()?
            }
            _ => return None,
        };
    }
    joining.load(&tree.nodes[way.consumer.node], columns);
    let (aggregation, block) = (&way.partials.as_ref()?.aggregation, &mut joining.block);
    let groups = aggregation.group_by.iter().map(|column| {
        let cells = column.expression.values(block);
        block.require(&cells, |cell, _| cell.is_value());
        cells
    });
    Some(Joined {
        readings: Readings {
            groups: groups.collect(),
            arguments: aggregation.arguments.read_block(&mut joining.block),
            times: joining.times,
            block: joining.block,
        },
        values: joining.values,
        routes: joining.routes,
        verdicts: joining.verdicts,
    })
}

impl<'c> Joining<'c> {
    /// Normalises a column as encoding it in a row would, which drops trailing zeros.
    fn as_in_rows(&mut self, mut cells: Column<'c>) -> Column<'c> {
        let fits =
            |cell: &Cell, _: &Heaps<'_>| cell.is_whole() && cell.is_exact() || cell.is_text();
        self.block.require(&cells, fits);
        if !cells.iter().all(|cell| cell.normalized() == *cell) {
            let cells = cells.to_mut().iter_mut();
            cells.for_each(|cell| *cell = cell.normalized());
        }
        cells
    }

    /// Puts the columns of the left rows into the slots of a node.
    fn load(&mut self, node: &Node, columns: Vec<Column<'c>>) {
        let count = self.times.len();
        let mut fields = vec![None; node.names.len()];
        for (slot, cells) in node.slots[0].iter().zip(columns) {
            fields[*slot] = Some(cells);
        }
        for slot in &node.slots[1] {
            fields[*slot] = Some(Column::default());
        }
        let or_null = |it: Option<_>| it.unwrap_or_else(|| vec![Cell::NULL; count].into());
        self.block.fields = fields.into_iter().map(or_null).collect();
    }

    fn output(&mut self, output: &Output) -> Option<Column<'c>> {
        let cells = match output {
            Output::Column(slot) => return self.block.fields.get(*slot).cloned(),
            Output::Expression(_, expression) => expression.values(&mut self.block),
            Output::Constant(value) => {
                vec![self.block.heaps.computed.put_value(value); self.times.len()].into()
            }
            Output::Time => self
                .times
                .iter()
                .map(|it| Cell::of_number(*it, 0))
                .collect(),
            _ => return None,
        };
        Some(self.as_in_rows(cells))
    }

    fn filter(&mut self, node: usize, conditions: &Conditions) {
        if conditions.is_empty() {
            return;
        }
        let before = self.block.outcomes.clone();
        for condition in &conditions.0 {
            condition.filter(&mut self.block);
        }
        let both = before.iter().zip(&self.block.outcomes);
        let verdicts =
            both.map(|(was, is)| (*was == Outcome::Counts).then_some(*is == Outcome::Counts));
        self.verdicts.push((Some(node), verdicts.collect()));
    }

    /// Performs one lookup, and returns the columns of the joined rows. Each step is a short loop
    /// over all records, so that their cache misses overlap.
    fn look_up(
        &mut self,
        (at, node): (usize, &Node),
        join: &Join,
        rows: &Rows,
        has_gaps: bool,
    ) -> Vec<Column<'c>> {
        let (values, texts, mut hits) = self.find_values(&join.keys[0], rows);
        let is_timed = join.bound == JoinBound::AsOfEventTime;
        let lookups = values.iter().zip(&self.times).zip(&hits);
        let found = Vec::from_iter(lookups.map(|((value, time), has_key)| match has_key {
            Some(_) => rows.find(*value, if is_timed { *time } else { i64::MIN }, has_gaps),
            None => Found::Nothing,
        }));
        for (column, slot) in node.slots[1].iter().enumerate() {
            self.block.fields[*slot] = self.gather(rows, &found, &texts, column).into();
        }
        // Mark unmatched left rows as filtered. For a left join, they are restored and padded
        // below.
        let lefts = join.kind.keeps_left().then(|| self.block.outcomes.clone());
        for ((outcome, hit), found) in self.block.outcomes.iter_mut().zip(&mut hits).zip(&found) {
            *hit = hit.map(|_| *found != Found::Nothing);
            *outcome = match (*outcome, found) {
                (Outcome::Counts, Found::Nothing) => Outcome::Filtered,
                (Outcome::Counts, Found::Unsure) => Outcome::Undecided,
                (outcome, _) => outcome,
            };
        }
        self.verdicts.push((None, hits));
        self.filter(at, &join.residual);
        for (record, was) in lefts.into_iter().flatten().enumerate() {
            if (was, self.block.outcomes[record]) == (Outcome::Counts, Outcome::Filtered) {
                self.block.outcomes[record] = Outcome::Counts;
                for slot in &node.slots[1] {
                    self.block.fields[*slot].to_mut()[record] = Cell::NULL;
                }
            }
        }
        if self.values.is_empty() {
            self.values = values.iter().map(|it| Some((*it)?.number)).collect();
            let routes = self.values.iter().map(|value| rows.route((*value)?));
            self.routes = routes.collect();
        }
        let slots = node.slots.iter().flatten();
        let columns = slots.map(|slot| std::mem::take(&mut self.block.fields[*slot]));
        columns.collect()
    }

    /// Looks up each record's join key. Returns three lists: the key's dictionary entry, the key if
    /// it is a short text, and `Some` if the record is still kept and its key is not NULL.
    fn find_values(
        &mut self,
        key: &JoinKey,
        rows: &Rows,
    ) -> (Vec<Option<Known>>, Vec<Cell>, Vec<Option<bool>>) {
        let parts = Vec::from_iter(key.0.iter().map(|(expression, is_text)| {
            let cells = expression.values(&mut self.block);
            self.block.require(&cells, |cell, _| cell.is_exact());
            (cells, *is_text)
        }));
        let counts = self.block.outcomes.iter();
        let mut has_keys =
            Vec::from_iter(counts.map(|it| (*it == Outcome::Counts).then_some(true)));
        let (known, heaps) = (rows.values(), &self.block.heaps);
        let (mut encoded, mut digits) = (Vec::new(), String::new());
        let mut encode = |record: usize, has_key: &mut Option<bool>, out: &mut Vec<u8>| {
            out.clear();
            for (cells, is_text) in &parts {
                let cell = &cells[record];
                match cell.number() {
                    _ if *cell == Cell::NULL => {
                        *has_key = None;
                        return None;
                    }
                    _ if !is_text || cell.is_text() => heaps.encode(cell, out),
                    Some((number, 0)) => {
                        digits.clear();
                        write!(digits, "{number}").ok()?;
                        encode_text(digits.as_bytes(), out);
                    }
                    _ => put_as_text(&heaps.value(cell)?, out),
                }
            }
            Some(())
        };
        let only = parts.first().filter(|_| parts.len() == 1);
        let only = only.map_or(&[][..], |(cells, _)| &cells[..]);
        let mut values = vec![None; has_keys.len()];
        let mut texts = vec![Cell::NULL; has_keys.len()];
        for (record, has_key) in has_keys.iter_mut().enumerate() {
            if has_key.is_none() {
                continue;
            }
            if let Some(cell) = only.get(record).filter(|cell| cell.is_short_text()) {
                texts[record] = *cell;
            } else if encode(record, has_key, &mut encoded).is_some() {
                match short_text(&encoded) {
                    Some(cell) => texts[record] = cell,
                    None => values[record] = known.find(&encoded),
                }
            }
        }
        known.find_texts(&texts, &mut values);
        (values, texts, has_keys)
    }

    /// Collects one column of the matched rows. `keys` supplies the cells that repeat the lookup
    /// key.
    fn gather(&mut self, rows: &Rows, found: &[Found], keys: &[Cell], column: usize) -> Vec<Cell> {
        let mut cells = Vec::from_iter(found.iter().map(|found| match found {
            Found::Row(row) => rows.cell(*row, column),
            _ => Cell::NULL,
        }));
        for ((cell, key), outcome) in cells.iter_mut().zip(keys).zip(&mut self.block.outcomes) {
            if cell.is_whole() {
                continue;
            }
            if *cell == Cell::LOOKUP_KEY {
                debug_assert!(key.is_short_text());
                *cell = *key;
                continue;
            }
            let of_table = std::mem::replace(cell, Cell::UNDECIDED);
            match rows.heap.text(&of_table) {
                Some(text) => *cell = self.block.heaps.computed.put_text(text, text.len()),
                None => *outcome = Outcome::Undecided,
            }
        }
        cells
    }
}
