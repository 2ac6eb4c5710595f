//! Implements `Operator`, the interface that the merger calls, for a tree.
//!
//! Each snapshot item begins with a byte that identifies its owner: the index of a node among the
//! stateful nodes, or [`HEAD`]. Stateless nodes are not numbered, so that a later version may
//! project differently. The tables of changes follow the nodes, and the queues that reorder rows
//! come last.

use streamgauge_aggregates::accumulator::tally::Tally;
use streamgauge_aggregates::partial::{Event, RowBytes, SourceRecord};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_signed};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::events::{Written, split_source};
use streamgauge_physical_plan::failures::Inaccuracy;
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_physical_plan::tree::{Action, BROADCAST_COUNTS, Kind, Node, Upsert};

use super::TreeOperator;
use super::expiry::Expiry;
use crate::operators::change_table::{Output, Target, defer};
use crate::operators::context::Context;
use crate::operators::exchange::format::Item;
use crate::operators::executor::{Clock, STEP_ROWS, State, StateMut, has_ended};
use crate::operators::operator::{Added, Due, Operator, Reporter};
use crate::operators::rows::changes::{Changes, Head};
use crate::state::groups::Fetched;
use crate::state::pane_spill::PaneSpill;
use crate::state::size::{ClosedState, Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, put_item, put_items};

/// The owner byte of the snapshot item with the state that belongs to no node.
pub(in crate::operators) const HEAD: u8 = 255;
/// The owner byte of the item that stores [`TreeOperator::expired_to`], if that is set.
pub(super) const EXPIRED_TO: u8 = 254;
/// The owner byte of the item that stores [`Operator::duplicates_to`].
pub(super) const DUPLICATES_TO: u8 = 253;

/// The typical size of a row in a queue.
const QUEUED_ROW_BYTES: usize = 256;

impl TreeOperator {
    fn states(&self) -> impl Iterator<Item = State<'_>> {
        let tables = self.tables.iter().flatten();
        let states = self.executors.iter().flat_map(|executor| {
            std::iter::once(executor.state()).chain(executor.log().map(State::Store))
        });
        let queues = self.reorders.iter().flatten();
        (states.chain(tables.map(|table| State::Store(table))))
            .chain(queues.map(|queue| State::Store(queue.store())))
    }

    fn states_mut(&mut self) -> impl Iterator<Item = (&Node, StateMut<'_>)> {
        let all = self.tree.nodes.iter().zip(&mut self.executors);
        let all = all.flat_map(|(node, executor)| executor.states_mut().map(|state| (node, state)));
        let tables = self.tree.scans.iter().zip(&mut self.tables);
        let tables = tables.filter_map(|(scan, table)| {
            let node = self.tree.nodes.get(scan.parent.node)?;
            Some((node, StateMut::Store(table.as_mut()?)))
        });
        let queues = self.tree.nodes.iter().zip(&mut self.reorders);
        let queues = queues
            .filter_map(|(node, queue)| Some((node, StateMut::Store(queue.as_mut()?.store_mut()))));
        let all = all.filter(|(_, state)| !matches!(state, StateMut::None));
        all.chain(tables).chain(queues)
    }

    /// Adds an event of a scan with a `view` to its lookup's table, as new row versions.
    fn add_versions(
        &mut self,
        event: &Event<'_>,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<(), CodecError> {
        let scan = &self.tree.scans[split_source(event.position.partition).0];
        let (at, Some(view)) = (scan.parent.node, &scan.view) else {
            return Ok(());
        };
        let clock = Clock {
            closed_at: self.late_at,
            over_at: self.late_at,
            late_at,
            and_open: false,
            holds_back: false,
        };
        let (node, inbox) = (&self.tree.nodes[at], &mut self.inboxes[at]);
        let mut context = Context::new(&self.tree, node, clock, inbox, reporter);
        self.executors[at].add_versions(event, view, &mut context)
    }

    /// Adds the event of a scan that has a [table](TreeOperator::tables).
    pub(super) fn add_changes(
        &mut self,
        event: &Event<'_>,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<(), CodecError> {
        let (number, mut versions) = (split_source(event.position.partition).0, Vec::new());
        let (scan, mut reader) = (
            &self.tree.scans[number],
            Reader::new("event", event.payload),
        );
        let (node, table) = (&self.tree.nodes[scan.parent.node], &mut self.tables[number]);
        let (Some(table), Some(above)) = (table, node.parent) else {
            return Err(reader.invalid("the input has no table"));
        };
        let follows_gap = scan.view.is_some() && table.note_gap(event.follows_gap);
        let event = &Event {
            follows_gap,
            ..*event
        };
        if let Some(outbox) = reporter.outbox()
            && table.divide(event, outbox)?
        {
            return Ok(());
        }
        let target = match &node.kind {
            Kind::Join(join) => Target::Versions {
                events: &mut versions,
                has_history: join.bound == JoinBound::AsOfEventTime,
            },
            _ => {
                self.inboxes[above.node].turn_to(above.side);
                Target::Rows(&mut self.inboxes[above.node])
            }
        };
        let mut out = Output {
            input: &self.tree.inputs[number],
            adds_key: scan.adds_key,
            target,
        };
        table.go_on(&mut out);
        while !reader.is_empty() && !table.is_truncating() {
            let change = scan.next_change(&mut reader)?;
            if let Action::Inherit | Action::Await { .. } = change.action {
                table.take_move(&change, &mut out)?;
                continue;
            }
            if table.repeats_insert(&change, event.position) {
                reporter.inaccurate(Inaccuracy::RepeatedInsert);
            }
            if let (Err(Unread(Reading::Bad { reason })), Action::Patch(patch)) = (
                table.apply(&change, event.position, &mut out),
                change.action,
            ) {
                reporter.unreadable(
                    reason.into(),
                    SourceRecord::at(event.position, patch.into()),
                );
            }
        }
        if let Some(outbox) = reporter.outbox() {
            table.send_moves(event.position, outbox);
        }
        if table.is_truncating() {
            let payload = reader.exact(reader.remaining())?;
            table.defer_rest(&Event { payload, ..*event }, late_at);
        }
        for (position, mut payload) in versions {
            if follows_gap {
                Upsert::mark_gap(&mut payload);
            }
            let version = Event {
                position,
                follows_gap: false,
                payload: &payload,
            };
            self.add_versions(&version, late_at, reporter)?;
        }
        Ok(())
    }

    /// Strips the tag from a partial. Returns the index of the tagged node, and the partial.
    fn untagged<'r>(&self, row: &RowBytes<'r>) -> Result<(usize, RowBytes<'r>), CodecError> {
        if self.tree.tagged.is_empty() {
            return Ok((0, *row));
        }
        let mut reader = Reader::new("partial row", row.accumulators);
        let tag = reader.byte()?;
        let node = self.tree.tagged.get(usize::from(tag));
        let node = *node.ok_or_else(|| reader.unknown(tag.into()))?;
        let accumulators = reader.exact(reader.remaining())?;
        Ok((
            node,
            RowBytes {
                accumulators,
                ..*row
            },
        ))
    }
}

impl Operator for TreeOperator {
    fn add(&mut self, row: &RowBytes<'_>, late_at: i64) -> Result<Added, CodecError> {
        let (node, row) = self.untagged(row)?;
        keep_earlier(&mut self.first_time, row.pane.start());
        self.executors[node].add_partial(&row, late_at)
    }

    fn add_all(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        let (mut run, mut node, mut late) = (Fetched::new(), 0, 0);
        for row in rows {
            let (next, row) = self.untagged(row)?;
            if next != node {
                late += self.executors[node].add_partials(&run, late_at)?;
                run.clear();
            }
            keep_earlier(&mut self.first_time, row.pane.start());
            node = next;
            run.push(row);
        }
        Ok(late + self.executors[node].add_partials(&run, late_at)?)
    }

    fn add_exchanged(&mut self, item: &Item<'_>) -> Result<(), CodecError> {
        let unknown = || Reader::new("exchanged item", &[]).invalid("the job has no such node");
        match *item {
            Item::Row(row) => {
                let executor = self.executors.get_mut(row.node).ok_or_else(unknown)?;
                let head = Head {
                    position: row.position,
                    retracted_at: row.retracted_at,
                    side: row.side,
                };
                // Only enqueue on-time inserts directly: a pattern assumes its queue has no late
                // rows.
                let is_ahead = head.time() > self.late_at && !head.is_retraction();
                let inbox = &mut self.inboxes[row.node];
                let is_next = inbox.is_empty() && self.reorders[row.node].is_none();
                if !(is_ahead && is_next && executor.enqueue(head, row.columns)) {
                    inbox.turn_to(row.side);
                    inbox.push(head, &[row.columns]);
                }
            }
            Item::Partial(Some(at), row) => {
                let node = self.tree.nodes.get(at).ok_or_else(unknown)?;
                let closed_at = self.late_at.saturating_sub(node.delay_ms);
                let added = self.executors[at].add_partial(&row, closed_at)?;
                debug_assert_eq!(added, Added::Counted, "the senders hold the watermark back");
            }
            Item::SubstituteTime { node, time } => {
                let table = self
                    .executors
                    .get_mut(node)
                    .and_then(|executor| executor.table());
                table.ok_or_else(unknown)?.note_substitute_time(time);
            }
            Item::Barrier(barrier) => {
                if barrier.first_time < i64::MAX {
                    keep_earlier(&mut self.first_time, barrier.first_time);
                }
                for queue in self.reorders.iter_mut().flatten() {
                    queue.has_whole_round = barrier.flush.is_some();
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn set_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
        for executor in &mut self.executors {
            if let StateMut::Operator(operator) = executor.state_mut() {
                operator.set_watermark(watermark);
            }
        }
    }

    fn closed_state(&self) -> ClosedState {
        let of_panes = self.states().filter_map(|state| match state {
            State::Operator(operator) => Some(operator.closed_state()),
            _ => None,
        });
        of_panes
            .chain(self.closed_state_of_stores())
            .fold(ClosedState::default(), ClosedState::plus)
    }

    fn set_read_from(&mut self, time_ms: i64) {
        for (_, state) in self.states_mut() {
            if let StateMut::Operator(operator) = state {
                operator.set_read_from(time_ms);
            }
        }
    }

    fn set_backlog(&mut self, is_backlog: bool) {
        self.is_backlog = is_backlog;
    }

    fn duplicates_to(&mut self) -> Option<&mut i64> {
        Some(&mut self.duplicates_to)
    }

    fn defer_to_end(&mut self) {
        self.defer_nodes();
    }

    fn take_distinct(&mut self, take: &mut dyn FnMut(&[u8], Tally)) {
        self.take_distinct_values(take);
    }

    fn set_distinct(&mut self, name: &[u8], count: u64) -> Option<()> {
        self.set_distinct_count(name, count)
    }

    fn spill_panes(
        &mut self,
        to: &mut PaneSpill,
        write_key: &dyn Fn(&[u8], &mut String),
    ) -> Result<(), String> {
        for (node, state) in self.states_mut() {
            if let (Kind::Aggregate(it), StateMut::Operator(windows)) = (&node.kind, state) {
                windows.spill_panes(to, &|group, key| match node.parent {
                    None => write_key(group, key),
                    Some(_) => it.aggregation.write_group_key(group, key),
                })?;
            }
        }
        Ok(())
    }

    fn holds_back_rows(&self) -> bool {
        let mut all = self.tree.nodes.iter().zip(&self.executors);
        let has_changes = all.any(|(node, executor)| match (&node.kind, executor.state()) {
            (Kind::Aggregate(it), State::Store(store)) => {
                it.firing == Firing::Continuous && store.deadline().is_some()
            }
            _ => false,
        });
        has_changes && !self.is_paced && self.tree.holds_back_backlogs()
    }

    fn add_event(
        &mut self,
        event: &Event<'_>,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        let (position, mut reader) = (event.position, Reader::new("event", event.payload));
        if position.partition == BROADCAST_COUNTS {
            return self.add_broadcast_counts(event, reporter);
        }
        let Some(scan) = self.tree.scans.get(split_source(position.partition).0) else {
            return Err(reader.invalid("the job has no such input"));
        };
        if self.tree.selection.is_some() {
            let result = Written::decode(event.payload, position.event_time)?;
            reporter.write_result_of(position, result);
            return Ok(Added::Counted);
        }
        if position.event_time <= late_at
            && let Some(lateness) = &scan.lateness
            && let Some(span) = lateness.closed_span(position.event_time, late_at)
        {
            return Ok(Added::Late(span));
        }
        keep_earlier(&mut self.first_time, position.event_time);
        if defer(&self.tree, &mut self.tables, event, late_at) {
            return Ok(Added::Counted);
        }
        if self.tables[split_source(position.partition).0].is_some() {
            self.add_changes(event, late_at, reporter)?;
            return Ok(Added::Counted);
        }
        if scan.view.is_some() {
            self.add_versions(event, late_at, reporter)?;
            return Ok(Added::Counted);
        }
        let inbox = &mut self.inboxes[scan.parent.node];
        inbox.turn_to(scan.parent.side);
        if !scan.is_changelog() {
            let head = Head {
                side: scan.parent.side,
                ..Head::insert(position)
            };
            let executor = &mut self.executors[scan.parent.node];
            // Legacy plans always use the inbox, since skipping it changes the order of the steps.
            let is_reordered = self.reorders[scan.parent.node].is_some();
            if self.tree.has_legacy_planner
                || is_reordered
                || !executor.enqueue(head, event.payload)
            {
                inbox.push(head, &[event.payload]);
            }
            return Ok(Added::Counted);
        }
        while !reader.is_empty() {
            let upsert = Upsert::decode(&mut reader)?;
            let head = match upsert.has_row() {
                true => Head::insert(position),
                false => Head::retraction(position, position.event_time),
            };
            inbox.push(head, &[upsert.bytes]);
        }
        Ok(Added::Counted)
    }

    fn report(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        let clock = Clock {
            closed_at: self.late_at,
            over_at: due.over_at,
            late_at,
            and_open: due.and_open,
            holds_back: (self.is_backlog || self.is_paced && !due.and_open) && !has_ended(late_at),
        };
        // Open empty totals only at the first end of input. Combine sends the end more than once.
        if clock.has_ended() && !has_ended(self.late_at) {
            self.first_time.get_or_insert(0);
        }
        let mut steps = 0;
        while self.go_on_truncating(reporter) || self.step(clock, reporter) {
            // Count the step towards the reporter's limit: it takes as long as a few dozen results.
            steps += STEP_ROWS / 16;
            let needs_room = self.backing.as_ref().is_some_and(Backing::is_portion_over);
            let must_pause = needs_room || self.paused.is_some();
            if must_pause || reporter.is_full(steps) || !reporter.has_room(self.size()) {
                return false;
            }
        }
        if let (Some(time), Some(outbox)) = (self.first_time, reporter.outbox()) {
            outbox.note_input(time);
        }
        for queue in self.reorders.iter_mut().flatten() {
            queue.has_whole_round = false;
        }
        (self.done, self.late_at, self.first_time) = (0, late_at, None);
        self.reported_watermark = self.watermark;
        self.note_joined_rows();
        true
    }

    fn has_due(&self, over_at: i64, late_at: i64) -> bool {
        self.tree
            .nodes
            .iter()
            .zip(self.executors.iter().zip(&self.expiries))
            .any(|(node, (executor, expiry))| {
                if executor
                    .log()
                    .and_then(AnyStore::expiry)
                    .is_some_and(|it| it <= late_at)
                {
                    return true;
                }
                // Compare such state with `over_at`: behind the watermark, it has either expired or
                // no longer counts towards limits.
                let late_at = match expiry {
                    Expiry::Watermark | Expiry::Floor(_) => over_at,
                    Expiry::None | Expiry::Table => late_at,
                };
                let [over_at, late_at] =
                    [over_at, late_at].map(|it| it.saturating_sub(node.delay_ms));
                match (executor.state(), executor.firing()) {
                    (State::None, _) => false,
                    (State::Operator(operator), _) => operator.has_due(over_at, late_at),
                    (State::Store(store), firing) => {
                        let deadline = store.deadline().filter(|_| firing != Firing::Continuous);
                        deadline.is_some_and(|time| time <= over_at)
                            || store.expiry().is_some_and(|time| time <= late_at)
                    }
                }
            })
    }

    fn next_due(&self) -> Option<i64> {
        let times = self
            .tree
            .nodes
            .iter()
            .zip(&self.executors)
            .filter_map(|(node, executor)| {
                // The broker's clock can only make per-window nodes due.
                let time = match executor.state() {
                    _ if executor.firing() != Firing::PerWindow => None,
                    State::None => None,
                    State::Store(store) => store.deadline(),
                    State::Operator(operator) => operator.next_due(),
                };
                Some(time?.saturating_add(node.delay_ms))
            });
        times.min()
    }

    fn next_final(&self) -> Option<i64> {
        let all = self
            .tree
            .nodes
            .iter()
            .zip(&self.executors)
            .zip(&self.expiries);
        // Skip state that is kept down to the floor, since no watermark frees it.
        let all = all.filter(|(_, expiry)| matches!(expiry, Expiry::None | Expiry::Watermark));
        let times = all.filter_map(|((node, executor), _)| {
            let is_final = executor.firing() == Firing::Final;
            let time = match executor.state() {
                State::None => None,
                State::Store(store) => {
                    let deadline = store.deadline().filter(|_| is_final);
                    let expiry = store.expiry().filter(|time| !has_ended(*time));
                    deadline.into_iter().chain(expiry).min()
                }
                State::Operator(operator) => operator.next_due().filter(|_| is_final),
            };
            Some(time?.saturating_add(node.delay_ms))
        });
        times.min()
    }

    fn open_panes(&self) -> Vec<Window> {
        // For a tree, combine uses `next_due` instead of open panes.
        Vec::new()
    }

    fn add_observed(&self, observed: &mut Observed) {
        let passages = self.passages.iter().enumerate();
        let passages = passages.filter_map(|(at, passage)| Some((Place::Node(at), (*passage)?)));
        for (place, own) in passages.filter(|(_, own)| own.kept + own.left_out > 0) {
            observed.passages.entry(place).or_default().add(own);
        }
        for table in self.tables.iter().flatten() {
            observed.change_faults.add(table.faults());
        }
    }

    fn size(&self) -> StateSize {
        let mut size = StateSize {
            bytes: self.inboxes.iter().map(Changes::bytes).sum(),
            ..StateSize::default()
        };
        size.bytes += self
            .executors
            .iter()
            .map(|it| it.held_bytes())
            .sum::<usize>();
        let queues = self.reorders.iter().flatten();
        size.bytes += queues.map(|it| it.released.bytes()).sum::<usize>();
        for state in self.states() {
            let own = match state {
                State::None => continue,
                State::Store(store) => store.size(),
                State::Operator(operator) => operator.size(),
            };
            size.windows += own.windows;
            size.groups += own.groups;
            size.bytes += own.bytes;
        }
        for table in self.tables.iter().flatten() {
            size.groups -= table.uncounted();
        }
        let (cells, bytes) = self.uncounted();
        size.groups = size.groups.saturating_sub(cells);
        size.bytes = size.bytes.saturating_sub(bytes);
        size
    }

    fn bytes_of_node(&self, node: usize) -> usize {
        match self.executors.get(node).map(|executor| executor.state()) {
            Some(State::Store(store)) => store.size().bytes,
            _ => 0,
        }
    }

    fn expiring_keys(&self) -> Option<(usize, i64)> {
        let all = self.tree.nodes.iter().zip(&self.executors);
        let expiring = all.filter_map(|(node, executor)| {
            let State::Store(store) = executor.state() else {
                return None;
            };
            let (keys, ttl_ms) = match node.kind {
                // Count rows that wait for the watermark as keys of the downstream operator.
                Kind::Sort(_) => (
                    store.size().bytes / QUEUED_ROW_BYTES,
                    self.tree.times_to_live_ms().max()?,
                ),
                _ => (store.size().groups, node.kind.time_to_live_ms()?),
            };
            Some((keys, ttl_ms.saturating_add(node.delay_ms)))
        });
        expiring.max()
    }

    fn reserved_bytes(&self) -> usize {
        let bytes = self.states().map(|state| match state {
            State::None => 0,
            State::Store(store) => store.reserved_bytes(),
            State::Operator(operator) => operator.reserved_bytes(),
        });
        bytes.sum()
    }

    fn knows_changes(&self) -> bool {
        self.states().all(|state| match state {
            State::None => true,
            State::Store(store) => store.knows_changes(),
            State::Operator(operator) => operator.knows_changes(),
        })
    }

    fn early_bytes(&self) -> usize {
        let bytes = self.states().map(|state| match state {
            State::None => 0,
            State::Store(store) => store.early_bytes(),
            State::Operator(operator) => operator.early_bytes(),
        });
        bytes.sum()
    }

    fn begin_save(&mut self, extent: Extent) {
        let head = self.head.insert(Vec::new());
        put_signed(head, self.late_at);
        for table in self
            .executors
            .iter_mut()
            .filter_map(|executor| executor.table())
        {
            table.encode_head(head);
        }
        for (_, state) in self.states_mut() {
            match state {
                StateMut::None => {}
                StateMut::Store(store) => store.begin_save(extent),
                StateMut::Operator(operator) => operator.begin_save(extent),
            }
        }
    }

    fn save(&mut self, out: &mut Vec<u8>, bytes: usize) {
        if let Some(head) = self.head.take() {
            put_item(out, HEAD, &head);
            if let Some(time) = self.expired_to {
                put_item(out, EXPIRED_TO, &time.to_le_bytes());
            }
            if self.duplicates_to > i64::MIN {
                put_item(out, DUPLICATES_TO, &self.duplicates_to.to_le_bytes());
            }
        }
        for (owner, (_, mut state)) in (0..DUPLICATES_TO).zip(self.states_mut()) {
            while out.len() < bytes {
                let mut items = Vec::new();
                match &mut state {
                    StateMut::None => {}
                    StateMut::Store(store) => items = store.save().unwrap_or_default(),
                    StateMut::Operator(operator) => operator.save(&mut items, bytes - out.len()),
                }
                if items.is_empty() {
                    break;
                }
                put_items(out, owner, &items);
            }
        }
    }

    fn restore(&mut self, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a tree", item);
        let owner = reader.byte()?;
        if owner == HEAD {
            self.late_at = reader.signed()?;
            for table in self
                .executors
                .iter_mut()
                .filter_map(|executor| executor.table())
            {
                table.restore_head(&mut reader)?;
                table.note_restart(self.late_at);
            }
            return reader.finish();
        }
        let item = reader.exact(reader.remaining())?;
        if let (EXPIRED_TO, Ok(time)) = (owner, item.try_into().map(i64::from_le_bytes)) {
            let time = self.expired_to.map_or(time, |known| known.max(time));
            self.expired_to = Some(time);
            self.executors
                .iter_mut()
                .for_each(|it| it.set_expired_to(time));
            return Ok(());
        }
        if let (DUPLICATES_TO, Ok(time)) = (owner, item.try_into().map(i64::from_le_bytes)) {
            self.duplicates_to = self.duplicates_to.max(time);
            return Ok(());
        }
        match self.states_mut().nth(owner.into()) {
            Some((node, StateMut::Store(store))) => store.restore(&node.functions, item),
            Some((_, StateMut::Operator(operator))) => operator.restore(item),
            _ => Err(reader.unknown(owner.into())),
        }
    }

    fn finish_restore(&mut self) {
        self.reported_watermark = self.watermark;
        (self.executors.iter_mut()).for_each(|it| it.note_unseen_rows(self.watermark));
        for (_, state) in self.states_mut() {
            match state {
                StateMut::None => {}
                StateMut::Store(store) => store.finish_restore(),
                StateMut::Operator(operator) => operator.finish_restore(),
            }
        }
    }

    fn attach(&mut self, backing: &Backing) {
        self.backing = Some(backing.clone());
        for (owner, (node, state)) in (0..HEAD).zip(self.states_mut()) {
            match state {
                StateMut::None => {}
                StateMut::Store(store) => store.attach(&node.functions, &backing.child(owner)),
                StateMut::Operator(operator) => operator.attach(&backing.child(owner)),
            }
        }
    }

    fn cached(&self) -> Cached {
        let parts = self.states().map(|state| match state {
            State::None => Cached::default(),
            State::Store(store) => store.cached(),
            State::Operator(operator) => operator.cached(),
        });
        let mut all: Cached = parts.sum();
        all.logical_bytes -= self.uncounted().1;
        all
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        for (_, state) in self.states_mut() {
            match state {
                StateMut::None => {}
                StateMut::Store(store) => store.caches(visit),
                StateMut::Operator(operator) => operator.caches(visit),
            }
        }
    }
}

#[inline]
fn keep_earlier(known: &mut Option<i64>, time: i64) {
    *known = Some(known.map_or(time, |known| known.min(time)));
}
