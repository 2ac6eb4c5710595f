//! Compiles the elements that an UNNEST joins to each row, and the operator that reassigns the
//! event time of rows.

use std::sync::Arc;

use streamgauge_logical_plan::expression::TimeForm;
use streamgauge_logical_plan::logical::{self, Relation, Scalar};

use super::compile::{Compiler, Need, Slots, Stream, Wanted};
use super::{Calc, Kind, Output};
use crate::events::Conditions;

/// See [`logical::Elements`].
#[derive(Debug)]
pub enum Elements {
    List(Output),
    Rows(Vec<(Conditions, Vec<Output>)>),
    Watermark,
}

impl Compiler<'_> {
    pub(super) fn elements(&mut self, unnest: &logical::Unnest, slots: &mut Slots) -> Elements {
        let rows = match &unnest.elements {
            logical::Elements::List(list) => {
                return Elements::List(self.output(slots, "unnest", list));
            }
            logical::Elements::Watermark => return Elements::Watermark,
            logical::Elements::Rows(rows) => rows,
        };
        let mut scratch = slots.0.clone();
        scratch.naming.is_for_types = true;
        // As in a union, convert all times in a column to one common form.
        let forms = Vec::from_iter((0..unnest.columns.len()).map(|column| {
            let values = rows.iter().filter_map(|row| row.values.get(column));
            let types = values.map(|it| it.compile(&mut scratch).map(|it| it.column_type(false)));
            TimeForm::of_mix(&Vec::from_iter(types.map(Result::unwrap_or_default)))
        }));
        let mut compiled = Vec::new();
        for row in rows {
            let (mut conditions, mut values) = (Vec::new(), Vec::new());
            for condition in &row.conditions {
                conditions.extend(self.conditions(condition, &mut slots.0).0);
            }
            for (value, form) in row.values.iter().zip(&forms) {
                let name = &value.text;
                values.push(
                    self.converted(slots, "select", name, value, |it, of| match form {
                        Some(form) => it.in_time_form(*form, of),
                        None => it,
                    }),
                );
            }
            compiled.push((Conditions(conditions), values));
        }
        Elements::Rows(compiled)
    }

    /// Gives rows `time` as their event time. Only bounded queries do this, so no row is late.
    pub(super) fn timed(&mut self, input: &Relation, time: &Scalar, wanted: &[Wanted]) -> Stream {
        let mut slots = self.slots_over(input);
        let mut outputs = Vec::from_iter(wanted.iter().map(|it| slots.column(it.clone())));
        let value = self.output(&mut slots, "time", time);
        outputs.push(Output::Instant(Box::new(value)));
        let rows = self.relation(input, &slots.wanted(), Need::default());
        let rows = self.calc(rows, &slots, 0, outputs);
        let calc = Calc {
            outputs: (0..wanted.len()).map(Output::Column).collect(),
            time: vec![wanted.len()],
            ..Calc::default()
        };
        let names = vec![String::new(); wanted.len() + 1];
        self.add(Kind::Calc(Arc::new(calc)), names, rows)
    }
}
