//! Plain tables against a model, and packed tables against plain ones.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Change {
    Put { group: u8, end: i64, value: i32 },
    Remove { group: u8, end: i64 },
    Forget(i64),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        8 => (0..4u8, 1..30i64, any::<i32>())
            .prop_map(|(group, end, value)| Change::Put { group, end, value }),
        1 => (0..4u8, 1..30i64).prop_map(|(group, end)| Change::Remove { group, end }),
        1 => (0..30i64).prop_map(Change::Forget),
    ]
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_table_holds_the_latest_result_of_each_window(
        changes in prop::collection::vec(change(), 0..80),
        after in 0..30i64,
    ) {
        let mut table = Table::new(2);
        let mut model = BTreeMap::new();
        for change in changes {
            match change {
                Change::Put { group, end, value } => {
                    let window = Span { start: end - 1, end };
                    let labels = || Box::from([format!("{group}").into()]);
                    table.put(&group.to_string(), labels, window, [f64::from(value), 1.0]);
                    model.insert((group.to_string(), end), f64::from(value));
                }
                Change::Remove { group, end } => {
                    table.remove(&group.to_string(), end);
                    model.remove(&(group.to_string(), end));
                }
                Change::Forget(time) => {
                    table.forget_until(time);
                    model.retain(|(_, end), _| *end > time);
                }
            }
        }
        prop_assert_eq!(table.rows(), model.len());
        let ends = || model.keys().map(|(_, end)| *end);
        prop_assert_eq!(table.extent(), ends().min().zip(ends().max()));
        let mut found = BTreeMap::new();
        for (name, group) in table.groups() {
            prop_assert_eq!(name, &*group.labels[0]);
            for (span, values) in group.rows(after, 20) {
                prop_assert_eq!(values[1], 1.0);
                found.insert((name.to_owned(), span.end), values[0]);
            }
        }
        model.retain(|(_, end), _| *end > after && *end <= 20);
        prop_assert_eq!(found, model);
        table.forget_until(i64::MAX);
        prop_assert_eq!(table.bytes(), 0);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_packed_table_has_the_columns_of_a_plain_one(
        changes in prop::collection::vec(change(), 0..200),
        (after, until) in (0..30i64, 0..30i64),
        block_rows in 1..10usize,
        is_simultaneous in any::<bool>(),
    ) {
        let new = if is_simultaneous { Table::of_simultaneous_rows } else { Table::new };
        let mut tables = [new(2), new(2).packed(block_rows)];
        for (change, at) in changes.iter().flat_map(|change| [(change, 0), (change, 1)]) {
            let table = &mut tables[at];
            match *change {
                Change::Put { group, end, value } => {
                    let (origin, window) = (Origin::new(0, 1, 0), Span { start: end, end });
                    let values = [(value % 5 != 0).then_some(f64::from(value) / 4.0)];
                    let values = values.into_iter().flatten();
                    table.put_from(origin, &group.to_string(), Box::default, window, values);
                }
                // Nothing retracts a simultaneous row.
                Change::Remove { .. } if is_simultaneous => {}
                Change::Remove { group, end } => table.remove(&group.to_string(), end),
                Change::Forget(time) => table.forget_until(time / 4),
            }
        }
        let [plain, packed] = tables.each_ref().map(|table| {
            let groups = table.groups().map(|(name, group)| {
                let columns = [0, 1, 2].map(|column| {
                    let samples = group.samples(after, until, column);
                    (samples, group.totals(after, until, column))
                });
                (name, (group.has_rows(after, until), columns))
            });
            format!("{:?}", (table.rows(), table.extent(), BTreeMap::from_iter(groups)))
        });
        prop_assert_eq!(packed, plain);
        tables[1].forget_until(i64::MAX);
        prop_assert_eq!(tables[1].bytes(), 0);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_cached_combination_is_that_of_the_current_results(
        steps in prop::collection::vec((change(), 0..30i64, 0..30i64, 2..4u8), 0..120),
    ) {
        let mut table = Table::new(8).packed(1);
        for (change, after, until, groups) in steps {
            match change {
                Change::Put { group, end, value } => {
                    let (origin, window) = (Origin::new(0, 1, 0), Span { start: end, end });
                    let values = [f64::from(value)];
                    table.put_from(origin, &group.to_string(), Box::default, window, values);
                }
                Change::Remove { group, end } => table.remove(&group.to_string(), end),
                Change::Forget(time) => table.forget_until(time / 4),
            }
            let members = table.groups().filter(|(name, _)| **name < *groups.to_string());
            let members = Vec::from_iter(members.map(|(_, group)| group));
            let combine = |after, until| {
                let mut sums = BTreeMap::new();
                for group in &members {
                    let Samples { ends, values } = group.samples(after, until, 0);
                    for (end, value) in ends.into_iter().zip(values) {
                        *sums.entry(end).or_insert(0.0) += value;
                    }
                }
                let (ends, values) = sums.into_iter().unzip();
                Samples { ends, values }
            };
            let cached = table.combined(&members, (0, 0), (after, until), combine);
            let expected = combine(after, until);
            prop_assert_eq!((cached.ends, cached.values), (expected.ends, expected.values));
        }
    }
}

#[test]
fn a_repeated_combination_covers_only_new_and_changed_windows() {
    let mut table = Table::new(1).packed(4);
    let put = |table: &mut Table, group, end| {
        let window = Span { start: end, end };
        table.put_from(Origin::new(0, 1, 0), group, Box::default, window, [1.0]);
    };
    let combined_ranges = |table: &Table, range| {
        let groups = Vec::from_iter(table.groups().map(|(_, group)| group));
        let ranges = std::cell::RefCell::new(Vec::new());
        table.combined(&groups, (0, 0), range, |after, until| {
            ranges.borrow_mut().push((after, until));
            Samples::default()
        });
        ranges.into_inner()
    };
    put(&mut table, "a", 50);
    put(&mut table, "b", 50);
    assert_eq!(combined_ranges(&table, (10, 90)), [(10, 90)]);
    assert_eq!(combined_ranges(&table, (20, 90)), []);
    assert_eq!(combined_ranges(&table, (5, 95)), [(5, 10), (90, 95)]);
    put(&mut table, "a", 80);
    assert_eq!(combined_ranges(&table, (5, 95)), [(79, 95)]);
}
