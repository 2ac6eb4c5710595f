//! The scans and operators in a plan's signature.

use streamgauge_formats::decode::change::KeyDecoder;
use streamgauge_logical_plan::logical::{
    Distribution, FillBound, FillSide, Firing, Frame, JoinBound, Nth, RankFunction,
};

use super::changes::ChangeEvents;
use super::scan::Changes;
use super::{
    Aggregate, Broadcast, Calc, Edge, Elements, Fill, FirstKey, FirstSeen, Join, Kind, Lateness,
    Lookup, Match, Node, Output, Over, OverCall, Partials, Rank, Scan, Shuffle, SortKey,
    TableOrigin, Tree, Unnest, View, Windows,
};
use crate::canonical::{Canonical, canonical, numbered, record};

impl Tree {
    /// The part of the signature that describes the position of each stored value. Checkpoints
    /// store its hash, so the text must not change.
    pub fn layout(&self) -> String {
        let nodes = self.nodes.iter().map(|node| {
            let (groups, columns) = match &node.kind {
                Kind::Aggregate(it) => (
                    Vec::from_iter(
                        it.aggregation
                            .group_by
                            .iter()
                            .map(|it| it.expression.slots()),
                    ),
                    Vec::from_iter(
                        it.aggregation
                            .aggregates
                            .iter()
                            .flat_map(|it| &it.argument)
                            .map(|it| it.slots()),
                    ),
                ),
                _ => Default::default(),
            };
            format!("{} {groups:?} {columns:?}\n", node.position())
        });
        nodes.collect()
    }

    pub fn signature(&self) -> Vec<String> {
        let (scans, nodes) = (numbered("scan", &self.scans), numbered("node", &self.nodes));
        [scans, nodes, vec![format!("tree {}", self.canonical())]].concat()
    }
}

impl Canonical for Node {
    fn canonical(&self) -> String {
        format!("{} {}", self.position(), self.kind.canonical())
    }
}

impl Node {
    fn position(&self) -> String {
        // Omit the names of internal columns, so that the planner is free to rename them.
        let is_internal = |name: &&String| name.is_empty() || name.contains('$');
        let names = self.names.iter();
        let names = names.map(|name| Some(name).filter(|it| !is_internal(it)));
        let [left, right] = &self.slots;
        let is_in_order = right.is_empty() && left.iter().copied().eq(0..self.names.len());
        record(&[
            ("slots", &Vec::from_iter(names)),
            ("sides", &(!is_in_order).then_some(&self.slots)),
            (
                "times",
                &self.has_exact_times().then_some(&self.time_columns),
            ),
            ("accumulators", &self.functions),
            ("delay_ms", &(self.delay_ms != 0).then_some(self.delay_ms)),
            ("is_over_results", &self.is_over_results),
            ("is_revised", &self.is_revised),
            ("parent", &self.parent),
        ])
    }
}

impl Canonical for Edge {
    fn canonical(&self) -> String {
        format!("{}.{}", self.node, self.side)
    }
}

impl Canonical for KeyDecoder {
    /// Records only that a row is identified by its decoded key instead of the key's bytes.
    fn canonical(&self) -> String {
        "decoded".to_owned()
    }
}

impl Canonical for ChangeEvents {
    fn canonical(&self) -> String {
        let included = (self.included.each_ref()).map(|it| it.as_ref().map(|it| it.as_str()));
        let fields = record(&[
            ("primary_key", &self.primary_key),
            ("typed", &self.typed),
            ("included", &included),
            ("later_filter", &self.later_filter),
        ]);
        format!("{:?}{fields}", self.dialect)
    }
}

canonical! { struct Tree {
    shuffle, tagged, broadcasts, updates, rewrite_ms, nulls_bad_values, selection, join_windows,
    has_legacy_planner, is_flat, has_row_ids,
} }
canonical! { struct Scan {
    filter, ends_at_null, partials, changes, adds_key, ends_with_window, waits, lateness, view,
    has_join_key, has_table_watermark, has_optional_time, keys, parent, discovered, nullable_time,
    has_timestamp_in_key,
} }
canonical! { enum Changes {
    None, Upserts, OrderedUpserts, Events(events), LegacyDebezium { primary_key },
} }
canonical! { struct Partials { aggregation, windows, tag } }
canonical! { struct Broadcast { scan, steps, tables, consumer, partials, awaits_versions } }
canonical! { enum Lateness { Windows(windows), After(delay_ms), Any(ways) } }

canonical! { enum Kind {
    Calc(it), Unnest(it), Windows(it), Latest { ends_with_window }, Aggregate(it), Rank(it),
    FirstSeen(it), Sort(keys), Interleave, Over(it), Fill(it), Join(it), Match(it),
    Sink { updates }, TemporalFilter { length_ms },
} }
canonical! { enum Output {
    Column(slot), Added(position), Expression(_name, value), Constant(value), Part(whole, path),
    Object { rest, members }, Omitted, Record(members), FirstKey(slots), Latest(slots),
    Instant(value), Time, Partition, Offset,
} }
canonical! { struct Calc { filter, outputs, time } }
canonical! { struct Unnest { elements, names, is_outer, kept } }
canonical! { enum Elements { List(list), Rows(rows), Watermark } }
canonical! { struct Windows { assigner, skips_closed } }
canonical! { struct Aggregate {
    aggregation, windows, firing, takes_retractions, takes_partials, reads_metadata, is_root,
    totals, time_to_live_ms,
} }
canonical! { struct Rank {
    partition_by, order_by, function, limit, firing, takes_retractions, shows_rank, prefers_later,
    is_by_arrival, emits_each_change, time_to_live_ms,
} }
canonical! { struct SortKey { value, is_descending, nulls_first, is_exact, may_be_epoch, orders_numbers } }
canonical! { struct FirstSeen { by, within_ms } }
canonical! { struct Over { partition_by, order_by, firing, calls, time_to_live_ms } }
canonical! { enum OverCall {
    Aggregate { function, argument, by, frame }, Lag { value, offset, default, skips_nulls },
    Number(function), Distribution(function), Nth(value, nth), Interpolate(value),
} }
canonical! { struct Fill { groups, bucket_slot, bucket_of, bounds, blanks } }
canonical! { struct FillBound<Output> { side, time, is_written } }
canonical! { struct Join {
    kind, bound, keys, residual, nearest, time_of, updates, is_interleaved, lookup, right_key_slot,
    has_substitute_times, kept_ms, is_open,
} }
canonical! { struct Lookup { origin, is_by_key, kept_ms, optional_time, range } }
canonical! { enum TableOrigin { Records, Latest(rank, slots, view), Changes } }
canonical! { struct View { 0 } }
canonical! { struct Match { pattern, paths, has_last_event_time } }
canonical! { enum Shuffle { Columns(key), Pattern } }
canonical! { debug Distribution, FillSide, Firing, FirstKey, Frame, JoinBound, Nth, RankFunction }
