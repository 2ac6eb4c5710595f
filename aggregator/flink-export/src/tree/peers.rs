//! Top-N by RANK and DENSE_RANK. Flink has only ROW_NUMBER.
//!
//! Rows with equal partition and sort keys are peers. One view counts the rows of each set of
//! peers, and keeps the first N sets; the row number of a set is its dense rank. For RANK, a second
//! view adds up the counts of the better sets. The ranks are then joined to the rows by those keys.
//! With windows other than sessions, each step is a window operator of Flink, which never revises.

use streamgauge_logical_plan::logical::{Firing, Rank, RankFunction, Role};

use super::views::{direction, first_rows, partition_by};
use super::{Want, changes};
use crate::expression::{Translator, Type};
use crate::quoted;

const NOTE_OF_STATE: &str = "RANK, DENSE_RANK: Flink keeps all rows in its state, and not only \
                             the first ones.";

/// The keys of a rank, as expressions over its input.
struct Keys {
    /// The bounds of the window, the partition keys, and the sort keys.
    all: Vec<String>,
    bounds: usize,
    /// The number of leading keys in `all` that are window bounds or partition keys.
    partition: usize,
}

impl Translator<'_> {
    /// The views that [`Translator::ranked_rows`] reads.
    pub(super) fn peers_views(&mut self, at: usize, rank: &Rank) -> Result<Vec<String>, String> {
        let keys = self.rank_keys(at, rank)?;
        let names = Vec::from_iter((0..keys.all.len()).map(key_name));
        let named = keys.all.iter().zip(&names);
        let named = Vec::from_iter(named.map(|(sql, name)| format!("{sql} AS {name}"))).join(", ");
        let (listed, input) = (names.join(", "), self.view_name(self.nodes[at].inputs[0]));
        let counts = format!(
            "(SELECT {listed}, COUNT(*) AS `$rows`\n  \
             FROM (SELECT {named} FROM {input})\n  GROUP BY {listed})"
        );
        let partition = partition_by(Vec::from_iter((0..keys.partition).map(key_name)));
        let order = (keys.partition..).zip(&rank.order_by);
        let order = Vec::from_iter(order.map(|(number, key)| key_name(number) + direction(key)));
        let limit = rank.limit.unwrap_or(0);
        let first = first_rows(&counts, &partition, &order.join(", "), limit);
        let columns = match changes(self.nodes[at].relation) {
            true => keys.without_unique_key(),
            false => "*".to_owned(),
        };
        let first = format!("SELECT {columns}\nFROM {first}");
        let [peers, ranks] = ["peers", "ranks"].map(|kind| self.helper_name(kind, at));
        if rank.function == RankFunction::DenseRank {
            return Ok(vec![format!("CREATE VIEW {ranks} AS {first}")]);
        }
        let own = Vec::from_iter(names.iter().map(|name| format!("own.{name}")));
        let others = names.iter().map(|name| format!("other.{name}"));
        let same_partition = keys.matching(own.iter().cloned().zip(others).take(keys.partition));
        let own = own.join(", ");
        Ok(vec![
            format!("CREATE VIEW {peers} AS {first}"),
            format!(
                "CREATE VIEW {ranks} AS SELECT {own},\n  \
                 1 + SUM(CASE WHEN other.`$rank` < own.`$rank` THEN other.`$rows` ELSE 0 END) \
                 AS `$rank`\n\
                 FROM {peers} AS own JOIN {peers} AS other ON {same_partition}\nGROUP BY {own}"
            ),
        ])
    }

    /// The FROM clause: the rows within the rank limit, with the column `$rank`.
    pub(super) fn ranked_rows(&mut self, at: usize, rank: &Rank) -> Result<String, String> {
        if changes(self.nodes[at].relation) {
            self.notes.insert(NOTE_OF_STATE);
        }
        let keys = self.rank_keys(at, rank)?;
        let on = keys.matching(keys.all.iter().cloned().zip((0..).map(key_name)));
        Ok(format!(
            "{}\nJOIN {} ON {on}\nWHERE `$rank` <= {}",
            self.view_name(self.nodes[at].inputs[0]),
            self.helper_name("ranks", at),
            rank.limit.unwrap_or(0)
        ))
    }

    fn rank_keys(&mut self, at: usize, rank: &Rank) -> Result<Keys, String> {
        let input = &self.nodes[at].relation.inputs[0];
        let mut all = self.window_keys(at, rank)?;
        let bounds = all.len();
        all.extend(self.keys(at, &rank.partition_by)?);
        let partition = all.len();
        for key in &rank.order_by {
            if input.role_of(&key.expression) == Some(Role::ProcessingTime) {
                let name = rank.function.name();
                return Err(format!(
                    "top-N by {name} is not exported for processing time"
                ));
            }
            all.push(self.over_input(at, &key.expression, Type::Ordered)?.0);
        }
        Ok(Keys {
            all,
            bounds,
            partition,
        })
    }

    /// The bounds of the window within which rows are ranked; empty without a window.
    pub(super) fn window_keys(&mut self, at: usize, rank: &Rank) -> Result<Vec<String>, String> {
        if rank.firing == Firing::Continuous {
            return Ok(Vec::new());
        }
        if changes(&self.nodes[at].relation.inputs[0]) {
            return Err("Flink SQL has no top-N per window of revised rows".to_owned());
        }
        let bounds = [Want::WindowStart, Want::WindowEnd].into_iter();
        bounds.map(|bound| self.of_input(at, 0, &bound)).collect()
    }

    pub(super) fn helper_name(&self, kind: &str, at: usize) -> String {
        quoted(&format!("{} {kind} {at}", self.job.topic))
    }
}

impl Keys {
    /// The select list for the top N sets of peers. When a set moves up, Flink's top-N emits its
    /// new row before it retracts the old one. A join that assumes unique keys would lose both, so
    /// CASE hides the sort keys from the planner.
    fn without_unique_key(&self) -> String {
        let keys = (0..self.all.len()).map(|number| match key_name(number) {
            name if number < self.partition => name,
            name => format!("CASE WHEN `$rank` > 0 THEN {name} END AS {name}"),
        });
        format!("{}, `$rows`, `$rank`", Vec::from_iter(keys).join(", "))
    }

    /// A join condition on the leading keys. Window bounds use `=`, as Flink's window join
    /// requires.
    fn matching(&self, pairs: impl Iterator<Item = (String, String)>) -> String {
        let conditions =
            pairs
                .enumerate()
                .map(|(number, (left, right))| match number < self.bounds {
                    true => format!("{left} = {right}"),
                    false => format!("({left}) IS NOT DISTINCT FROM {right}"),
                });
        match Vec::from_iter(conditions) {
            none if none.is_empty() => "TRUE".to_owned(),
            conditions => conditions.join("\n  AND "),
        }
    }
}

fn key_name(number: usize) -> String {
    format!("`$key{number}`")
}
