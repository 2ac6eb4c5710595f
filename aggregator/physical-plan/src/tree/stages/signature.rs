//! The stages in a plan's signature. They decide which partition has the state of a key.

use super::keys::{Leaf, Term};
use super::route::{AsNull, By};
use super::{Exchange, Gather, Place, Reorder, Route, Sorting, Stages};
use crate::canonical::canonical;
use crate::layout::Layout;

canonical! { struct Stages {
    layout, places, scans, normalized, sequenced, exchanges, writes_own_partition, gather, orders,
} }
canonical! { struct Layout { stages, is_rollup } }
canonical! { struct Place { stage, is_replicated, of_groups, of_versions } }
canonical! { struct Exchange { from, to, route } }
canonical! { struct Route { partitions, by, as_null } }
canonical! { enum By {
    SourcePartition, Offset, Key(terms), Group(terms, targets), ResultKey(term, targets), RecordKey,
    Identity, TableKey, TableRow(terms), All,
} }
canonical! { enum Term { Column(position), Computed { way, leaf } } }
canonical! { struct Leaf { node, side, part } }
canonical! { struct Gather { is_by_offset, reorders_upserts, is_by_key } }
canonical! { struct Reorder { is_by_offset, sorting, view_key } }
canonical! { debug AsNull, Sorting }
