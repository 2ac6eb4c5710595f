//! Finds the key by which combine can shuffle a tree's events: the result key, provided that every
//! operator keys its state by it. Each internal partition then writes the results of its own keys.

use std::rc::Rc;

use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;

use super::{Edge, Join, Kind, Loaded, Node, Output, Tree};
use crate::events::ShuffleKey;

/// How combine finds the key of an event's results.
#[derive(Debug)]
pub(crate) enum Shuffle {
    Columns(ShuffleKey),
    /// The key is the `by` clause of the pattern that consumes the events.
    Pattern,
}

/// A (scan index, event column) pair for each scan below an operator, in scan order.
type Places = Rc<[(usize, usize)]>;

/// The event columns to shuffle by, so that an operator's rows are partitioned by a given column.
#[derive(Clone, Default)]
enum Route {
    #[default]
    None,
    Column(Places),
    /// Like `Column`, but an outer join may have replaced the value with NULL.
    Padded(Places),
    /// An object whose members are each a `Column` route.
    Object(Vec<(String, Places)>),
}

impl Tree {
    /// The key shared by all results of an event. `None` if the tree is not shuffled, or if the
    /// event has no results because its key cannot be evaluated.
    #[inline]
    pub fn shuffle_key<'t>(
        &self,
        source: i32,
        event: &[u8],
        text: &'t mut String,
    ) -> Option<&'t [u8]> {
        let node = self.nodes.first()?;
        match (self.shuffle.as_ref()?, &node.kind) {
            (Shuffle::Columns(key), _) => key.of_event(source, event, text),
            (Shuffle::Pattern, Kind::Match(found)) => {
                let mut row = Loaded::new(node.names.len(), self.nulls_bad_values);
                row.load(&node.slots[0], event);
                let key = found.pattern.key_of(&row.row, |slot| row.text(slot));
                *text = String::from_utf8(key.ok()?).ok()?;
                Some(text.as_bytes())
            }
            (Shuffle::Pattern, _) => None,
        }
    }

    pub(super) fn find_shuffle(&self) -> Option<Shuffle> {
        if self.has_row_ids {
            return None;
        }
        let of_columns = self.find_shuffle_key().map(Shuffle::Columns);
        let (Kind::Match(found), true) = (&self.nodes.first()?.kind, self.is_flat) else {
            return of_columns;
        };
        // A flat pattern's results are keyed by its `by`, unless they declare their own key.
        of_columns.or((!found.pattern.has_own_key()).then_some(Shuffle::Pattern))
    }

    fn find_shuffle_key(&self) -> Option<ShuffleKey> {
        let mut inputs: Vec<[Option<Vec<Route>>; 2]> = vec![[None, None]; self.nodes.len()];
        for (number, (scan, input)) in self.scans.iter().zip(&self.inputs).enumerate() {
            // Give up on these scans: deletions and partials lack the columns to shuffle by.
            if scan.is_changelog() || input.is_table || scan.partials.is_some() {
                return None;
            }
            let columns = 0..self.nodes.get(scan.parent.node)?.slots[scan.parent.side].len();
            let routes = columns.map(|column| Route::Column([(number, column)].into()));
            unite(&mut inputs, scan.parent, routes.collect());
        }
        let mut key = Route::None;
        for (at, node) in self.nodes.iter().enumerate() {
            let sides = std::mem::take(&mut inputs[at]).map(Option::unwrap_or_default);
            if let (Kind::Interleave, Some(parent)) = (&node.kind, node.parent) {
                inputs[parent.node] = sides.map(Some);
                continue;
            }
            // `Latest` has no slots and forwards an aggregation's rows by key, so routes carry
            // over.
            if let (Kind::Latest { .. }, Some(parent)) = (&node.kind, node.parent) {
                let [routes, _] = sides;
                unite(&mut inputs, parent, routes);
                continue;
            }
            let mut slots = vec![Route::None; node.names.len()];
            for (routes, of_side) in sides.into_iter().zip(&node.slots) {
                for (route, slot) in routes.into_iter().zip(of_side) {
                    slots[*slot] = route;
                }
            }
            match node.parent {
                Some(parent) => unite(&mut inputs, parent, routes_of(node, slots)),
                None => key = key_of(&node.kind, &slots),
            }
        }
        let Route::Object(members) = key else {
            return None;
        };
        let members = members.into_iter().map(|(name, places)| {
            let columns = Vec::from_iter(places.iter().map(|(_, column)| *column));
            (columns.len() == self.scans.len()).then_some((name, columns))
        });
        let members: Vec<_> = members.collect::<Option<_>>()?;
        ShuffleKey::new(members).filter(|_| !self.is_stateless())
    }
}

/// Merges the column routes of a scan or a node into those of the input that it feeds.
fn unite(inputs: &mut [[Option<Vec<Route>>; 2]], edge: Edge, routes: Vec<Route>) {
    let input = &mut inputs[edge.node][edge.side];
    let Some(known) = input.take() else {
        *input = Some(routes);
        return;
    };
    let united = known.into_iter().zip(routes).map(|both| match both {
        (Route::Column(one), Route::Column(other)) => Route::Column(union(&one, &other)),
        _ => Route::None,
    });
    *input = Some(united.collect());
}

fn union(one: &Places, other: &Places) -> Places {
    let mut places = [&one[..], other].concat();
    places.sort_unstable();
    places.into()
}

/// The routes of the columns that a node emits, given those of its slots.
fn routes_of(node: &Node, mut slots: Vec<Route>) -> Vec<Route> {
    let keyed_by = |key: &[Output], slots: Vec<Route>| {
        let key = Vec::from_iter(key.iter().map(|output| route_of(output, &slots)));
        let is_in_key = |route: &Route| key.iter().any(|part| part.equals(route));
        let kept = slots.into_iter();
        Vec::from_iter(kept.map(|it| if is_in_key(&it) { it } else { Route::None }))
    };
    match &node.kind {
        Kind::Calc(calc) => Vec::from_iter(calc.outputs.iter().map(|it| route_of(it, &slots))),
        Kind::Windows(_) | Kind::Sort(_) | Kind::Interleave | Kind::TemporalFilter { .. } => slots,
        Kind::Unnest(unnest) => {
            slots.truncate(unnest.kept);
            slots
        }
        Kind::Rank(rank) => keyed_by(&rank.partition_by, slots),
        Kind::FirstSeen(seen) => keyed_by(&seen.by, slots),
        Kind::Over(over) => keyed_by(&over.partition_by, slots),
        Kind::Join(join) => {
            let sides = node.slots.iter().enumerate();
            let columns = sides.flat_map(|(side, own)| own.iter().map(move |slot| (side, *slot)));
            Vec::from_iter(columns.map(|(side, slot)| joined(join, side, slot, &slots)))
        }
        Kind::Aggregate(aggregate) => {
            let groups = aggregate.aggregation.group_by.iter();
            let groups = groups.map(|group| field(&group.expression, &slots));
            let groups = groups.map(|places| places.map_or(Route::None, Route::Column));
            Vec::from_iter(
                WINDOW_COLUMNS
                    .map(|_| Route::None)
                    .into_iter()
                    .chain(groups),
            )
        }
        // The first column of a match is its key.
        Kind::Match(_) => vec![key_of(&node.kind, &slots)],
        _ => Vec::new(),
    }
}

/// The route of the result key that a node produces.
fn key_of(kind: &Kind, slots: &[Route]) -> Route {
    let member = |name: &String, expression| Some((name.clone(), field(expression, slots)?));
    let members = match kind {
        Kind::Sink { .. } => return slots.get(1).cloned().unwrap_or_default(),
        Kind::Aggregate(aggregate) => {
            let groups = aggregate.aggregation.group_by.iter();
            groups.map(|it| member(&it.name, &it.expression)).collect()
        }
        Kind::Match(found) if !found.pattern.has_own_key() => {
            let by = found.pattern.by.iter();
            by.map(|it| member(&it.0, &it.1)).collect()
        }
        _ => None,
    };
    members.map_or(Route::None, Route::Object)
}

fn route_of(output: &Output, slots: &[Route]) -> Route {
    match output {
        Output::Column(slot) => slots.get(*slot).cloned().unwrap_or_default(),
        Output::Object { rest, members } if rest.is_empty() => {
            let members = members
                .iter()
                .map(|(name, value)| match route_of(value, slots) {
                    Route::Column(places) => Some((name.clone(), places)),
                    _ => None,
                });
            Option::from_iter(members).map_or(Route::None, Route::Object)
        }
        Output::Record(members) => {
            let members = members.iter();
            let members = members.map(|(name, value)| Some((name.clone(), field(value, slots)?)));
            Option::from_iter(members).map_or(Route::None, Route::Object)
        }
        _ => Route::None,
    }
}

fn field(expression: &Expression, slots: &[Route]) -> Option<Places> {
    match slots.get(expression.field_slot()?)? {
        Route::Column(places) => Some(Rc::clone(places)),
        _ => None,
    }
}

/// The route of a join's output column, which needs an equality with a column of the other side.
fn joined(join: &Join, side: usize, slot: usize, slots: &[Route]) -> Route {
    // Padded columns qualify too, since a NULL key matches no row in any partition.
    let places = |slot: Option<usize>| match slots.get(slot?)? {
        Route::Column(places) | Route::Padded(places) => Some(places),
        _ => None,
    };
    let mut equalities = join.keys[side].0.iter().zip(&join.keys[1 - side].0);
    let both = equalities.find_map(|((own, is_text), (other, _))| {
        let (own, other) = (places(own.field_slot())?, places(other.field_slot())?);
        // Exclude keys compared as text, because values of different types can then be equal.
        (!is_text && places(Some(slot)) == Some(own)).then(|| union(own, other))
    });
    let may_be_absent = [join.kind.keeps_right(), join.kind.keeps_left()][side];
    match (both, &slots[slot]) {
        (Some(places), Route::Column(_)) if !may_be_absent => Route::Column(places),
        (Some(places), _) => Route::Padded(places),
        (None, _) => Route::None,
    }
}

impl Route {
    /// True if both routes partition rows in the same way.
    fn equals(&self, other: &Route) -> bool {
        match (self, other) {
            (Route::Column(one), Route::Column(other)) => one == other,
            (Route::Object(one), Route::Object(other)) => one == other,
            _ => false,
        }
    }
}
