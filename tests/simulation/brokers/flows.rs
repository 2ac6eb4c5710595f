//! A join and a pattern over the orders of `windows.rs`, and their expected results.

use crate::windows::{CLOSING, Order, SOURCE, TIME};

pub const DERIVED: &str = "orders-and-next";
const WITHIN_MS: i64 = 600;

/// The flow of a run.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// Each order with the small ones of its key that follow it, or alone.
    Join,
    /// The orders that no small one follows.
    Absence,
}

impl Kind {
    /// Half of all seeds have a flow, in runs of thirty.
    pub fn of(seed: u64) -> Option<Kind> {
        (seed % 60 >= 30).then_some([Kind::Join, Kind::Absence][seed as usize % 2])
    }

    pub fn declaration(self) -> String {
        let fields = match self {
            Kind::Join => format!(
                "join:\n  - {{ topic: {SOURCE}, as: b, type: left, on: k = b.k and b.v < 30,\n\
                 \x20     within: {{ after: {WITHIN_MS}ms }} }}\nselect: [id, next: b.id]\nkey: [k]"
            ),
            Kind::Absence => format!(
                "pattern: {{ by: [k], sequence: [a: true, not b: v < 30], within: {WITHIN_MS}ms }}\n\
                 select: [id, next: b.id]"
            ),
        };
        format!(
            "topic: {DERIVED}\nfrom: {{ topic: {SOURCE} }}\ntime: {TIME}\nwhere: k <> '{CLOSING}'\n{fields}\n"
        )
    }

    /// The values of all results, sorted.
    pub fn expected(self, orders: &[Order]) -> Vec<String> {
        let mut results = Vec::new();
        for order in orders.iter().filter(|order| order.key != CLOSING) {
            let small = orders
                .iter()
                .filter(|next| next.key == order.key && next.value < 30);
            let next = small.filter(|next| match (self, next.time_ms - order.time_ms) {
                (Kind::Join, after_ms) => (0..=WITHIN_MS).contains(&after_ms),
                // Ids are in the order of partitions and offsets.
                (Kind::Absence, after_ms) => {
                    (after_ms, next.id) > (0, order.id) && after_ms < WITHIN_MS
                }
            });
            let mut ids: Vec<String> = next.map(|next| next.id.to_string()).collect();
            match self {
                _ if ids.is_empty() => ids.push("null".to_owned()),
                Kind::Absence => continue,
                Kind::Join => {}
            }
            results.extend(
                ids.iter()
                    .map(|next| format!(r#"{{"id":{},"next":{next}}}"#, order.id)),
            );
        }
        results.sort();
        results
    }
}
