//! Finds the key by which combine shuffles the events of a flow's joins.

use streamgauge_logical_plan::expression::Expression;

use super::{Flow, ShuffleKey, Sink};

/// The position of a field in a flow's events: an input and one of its columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    input: usize,
    column: usize,
}

impl Flow {
    /// Sets `shuffle_key`, as the last step of compiling a flow.
    pub(super) fn with_shuffle_key(mut self) -> Flow {
        self.shuffle_key = self.find_shuffle_key();
        self
    }

    fn place_of(&self, expression: &Expression) -> Option<Place> {
        let slot = expression.field_slot()?;
        self.inputs.iter().enumerate().find_map(|(input, it)| {
            let column = it.slots().position(|known| known == slot)?;
            Some(Place { input, column })
        })
    }

    fn find_shuffle_key(&self) -> Option<ShuffleKey> {
        if self.joins.is_empty() || self.inputs.iter().any(|input| input.is_table) {
            return None;
        }
        let key: Vec<_> = match &self.sink {
            Sink::Windows(grouping) => {
                let columns = grouping.group_by.iter();
                columns.map(|it| (&it.name, &it.expression)).collect()
            }
            Sink::Records(selection) => selection.key.iter().map(|it| (&it.0, &it.1)).collect(),
            Sink::Pattern(pattern) if pattern.has_own_key() => return None,
            Sink::Pattern(pattern) => pattern.by.iter().map(|it| (&it.0, &it.1)).collect(),
        };
        let members = key.into_iter().map(|(name, expression)| {
            let columns = self.equal_columns(self.place_of(expression)?)?;
            Some((name.clone(), columns))
        });
        let members: Vec<_> = members.collect::<Option<_>>()?;
        ShuffleKey::new(members)
    }

    /// Returns, for each input, a column that the joins equate with `place`. `None` if a join has
    /// no such equality, or if an outer join can pad `place` with NULL.
    fn equal_columns(&self, place: Place) -> Option<Vec<usize>> {
        let (own, later) = self.joins.split_at(place.input);
        if own.last().is_some_and(|join| join.kind.keeps_left())
            || later.iter().any(|join| join.kind.keeps_right())
        {
            return None;
        }
        let (mut equal, mut joins) = (vec![place], Vec::from_iter(&self.joins));
        while !joins.is_empty() {
            let (at, next) = joins.iter().enumerate().find_map(|(at, join)| {
                let mut sides = join.left_key.0.iter().zip(&join.right_key.0);
                sides.find_map(|((left, is_text), (right, _))| {
                    let (left, right) = (self.place_of(left)?, self.place_of(right)?);
                    // Skip equalities that compare as text: they match values of different types.
                    match (is_text, equal.contains(&left), equal.contains(&right)) {
                        (false, true, false) => Some((at, right)),
                        (false, false, true) => Some((at, left)),
                        _ => None,
                    }
                })
            })?;
            joins.remove(at);
            equal.push(next);
        }
        // `equal` has as many entries as there are inputs, so if each has one, none has two.
        let column = |input| Some(equal.iter().find(|it| it.input == input)?.column);
        (0..self.inputs.len()).map(column).collect()
    }
}
