//! The temporal joins of the legacy planner, which `operators/lookup` has replaced: each left row
//! is joined with the versions of the right rows that were valid at its time.
//!
//! A version is kept until the watermark has passed the next one. A left row that is older than all
//! versions of a right row takes the oldest, if earlier ones were dropped here or the table has no
//! event times of its own.

use std::sync::Arc;

use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::tree::{Join, Loaded};

use crate::operators::context::Context;
use crate::operators::executor::{Executor, state_in};
use crate::operators::join::{Progress, pad};
use crate::operators::lookup::spool::Spooled;
use crate::operators::rows::changes::Head;
use crate::state::store::{Cell, Functions, Store, Timers};

#[derive(Debug)]
pub(in crate::operators) struct TemporalExecutor {
    join: Arc<Join>,
    /// The right rows' versions, and the left rows that wait until all right changes are applied.
    state: Spooled<Store<Versions>>,
    key: Vec<u8>,
    progress: Progress,
}

/// The versions with one join key, in the order of their ids and then of their times.
#[derive(Debug, Default)]
struct Versions {
    versions: Vec<Version>,
    /// Sorted expiry times, one for each row that has a version to drop.
    expiries: Vec<i64>,
    bytes: usize,
}

#[derive(Debug)]
struct Version {
    /// The key of the row in its table.
    id: Box<[u8]>,
    time: i64,
    /// `None` if the row was deleted.
    row: Option<Box<[u8]>>,
    /// True if the version also applies before its own time, because earlier versions are missing.
    stands_in: bool,
}

impl TemporalExecutor {
    pub fn new(join: &Arc<Join>) -> TemporalExecutor {
        TemporalExecutor {
            join: Arc::clone(join),
            state: Spooled::new(Store::default()),
            key: Vec::new(),
            progress: Progress::default(),
        }
    }

    fn look_up(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (join, node) = (&*self.join, context.node);
        let mut progress = std::mem::take(&mut self.progress);
        let begun_at = progress.tried;
        self.key.clear();
        let has_key = join.keys[0].encode(&row.row, &mut self.key)?;
        let versions = self.state.table.get(&self.key).filter(|_| has_key);
        for right in versions
            .into_iter()
            .flat_map(|versions| versions.valid_at(head.time()))
            .skip(begun_at)
        {
            if progress.tried > begun_at && context.is_full() {
                (self.progress, context.is_row_unfinished) = (progress, true);
                return Ok(());
            }
            progress.tried += 1;
            context.pairs_tried += 1;
            if !join.residual.is_empty() {
                let mut pair = context.loaded();
                pair.load(&node.slots[0], row.bytes);
                pair.load(&node.slots[1], right);
                if !join.residual.hold(&pair.row, "on")? {
                    continue;
                }
            }
            progress.pairs += 1;
            context.out.push(head, &[row.bytes, right]);
        }
        if progress.pairs == 0 && join.kind.keeps_left() {
            pad(node, 0, head, row.bytes, context.out);
        }
        if let Some(observed) = context.reporter.observed().filter(|_| has_key) {
            observed.lookups += 1;
            observed.lookup_misses += u64::from(progress.tried == 0);
        }
        Ok(())
    }
}

impl Executor for TemporalExecutor {
    fn take(&mut self, head: Head, row: &Loaded<'_>, _: &mut Context<'_>) -> Result<(), String> {
        let Some(id) = self.join.right_key_slot.filter(|_| head.side == 1) else {
            self.state.waiting.push(head, row.bytes);
            return Ok(());
        };
        self.key.clear();
        if self.join.keys[1].encode(&row.row, &mut self.key)? {
            let version = Version {
                id: row.encoded(id).into(),
                time: match self.join.bound {
                    JoinBound::AsOfProcessingTime => i64::MIN,
                    _ => head.retracted_at.unwrap_or(head.time()),
                },
                row: (!head.is_retraction()).then(|| row.bytes.into()),
                stands_in: self.join.has_substitute_times,
            };
            (self.state.table).update(&self.key, |versions| versions.add(version));
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        if !self.state.waiting.refill() {
            let (table, late_at) = (&mut self.state.table, context.clock.late_at);
            context.is_paused = !table.expire_some(late_at, |_, it| it.forget(late_at));
            return context.is_paused;
        }
        let mut waiting = std::mem::take(&mut self.state.waiting.front);
        context.feed(&mut waiting, true, |head, row, context| {
            self.look_up(head, row, context)
        });
        self.state.waiting.front = waiting;
        true
    }

    fn held_bytes(&self) -> usize {
        self.state.waiting.held_bytes()
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    state_in!(Store, state);
}

impl Versions {
    fn add(&mut self, version: Version) {
        // Replace versions of the same time, because a revision begins with a retraction of that
        // time. Also replace later deletions: a deletion has no time field, and its timestamp may
        // be later than the time of what follows it.
        let versions = &mut self.versions;
        let first = versions.partition_point(|it| it.id < version.id);
        let at = versions.partition_point(|it| (&it.id, it.time) < (&version.id, version.time));
        let end = versions.partition_point(|it| it.id <= version.id);
        let before = needless_from(&versions[first..end]);
        if let Some(Ok(at)) = before.map(|time| self.expiries.binary_search(&time)) {
            self.expiries.remove(at);
        }
        let is_outdated = |other: &mut Version| other.time == version.time || other.row.is_none();
        let (mut end_after, outdated) = (end + 1, versions.extract_if(at..end, is_outdated));
        for other in outdated {
            (self.bytes, end_after) = (self.bytes - other.bytes(), end_after - 1);
        }
        self.bytes += version.bytes();
        versions.insert(at, version);
        if let Some(own) = needless_from(&versions[first..end_after]) {
            let at = self.expiries.partition_point(|time| *time <= own);
            self.expiries.insert(at, own);
        }
    }

    fn by_row(&self) -> impl Iterator<Item = &[Version]> {
        let mut rest = &self.versions[..];
        std::iter::from_fn(move || {
            let id = &rest.first()?.id;
            rest.split_off(..rest.partition_point(|it| it.id == *id))
        })
    }

    fn valid_at(&self, time: i64) -> impl Iterator<Item = &[u8]> {
        self.by_row().filter_map(move |versions| {
            let later = versions.partition_point(|version| version.time <= time);
            let version = versions.get(later.saturating_sub(1))?;
            version
                .row
                .as_deref()
                .filter(|_| later > 0 || version.stands_in)
        })
    }

    fn forget(&mut self, late_at: i64) {
        let mut versions = std::mem::take(&mut self.versions).into_iter().peekable();
        while let Some(version) = versions.next() {
            match versions
                .peek_mut()
                .filter(|next| next.id == version.id && next.time <= late_at)
            {
                Some(next) => next.stands_in |= version.row.is_some(),
                None if version.row.is_none() && version.time <= late_at => {}
                None => self.versions.push(version),
            }
        }
        self.measure();
    }

    fn measure(&mut self) {
        self.expiries = self.by_row().filter_map(needless_from).collect();
        self.expiries.sort_unstable();
        self.bytes = self.versions.iter().map(Version::bytes).sum();
    }
}

/// The time from which the first of a row's versions can be dropped.
fn needless_from(versions: &[Version]) -> Option<i64> {
    match versions {
        [first, ..] if first.row.is_none() => Some(first.time),
        [_, next, ..] => Some(next.time),
        _ => None,
    }
}

impl Version {
    fn bytes(&self) -> usize {
        2 * size_of::<Version>() + self.id.len() + self.row.as_ref().map_or(0, |row| row.len())
    }
}

impl Cell for Versions {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.versions.is_empty()).then_some(Timers {
            deadline: None,
            expiry: self.expiries.first().copied(),
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.versions.len() as u64);
        for version in &self.versions {
            put_bytes(out, &version.id);
            put_signed(out, version.time);
            put_optional_bytes(out, version.row.as_deref());
            put_bool(out, version.stands_in);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Versions, CodecError> {
        let mut decoded = Versions::default();
        for _ in 0..reader.count()? {
            decoded.versions.push(Version {
                id: reader.bytes()?.into(),
                time: reader.signed()?,
                row: reader.optional_bytes()?.map(Box::from),
                stands_in: reader.bool()?,
            });
        }
        decoded.measure();
        Ok(decoded)
    }
}
