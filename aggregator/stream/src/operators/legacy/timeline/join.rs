//! Interval joins, window joins and lookups.
//!
//! Each side keeps its tuples by key, for as long as partners can arrive. A new tuple is paired
//! with those of the other side, so each pair is made once, whichever of the two arrives first. If
//! an outer join has found no partner for a tuple by its deadline, it emits the tuple unmatched.

use std::collections::VecDeque;

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};
use streamgauge_logical_plan::declaration::Within;
use streamgauge_physical_plan::events::tuple::Tuple;
use streamgauge_physical_plan::events::{Flow, JoinStage, TableChange};

use crate::operators::pattern::search::Setting;
use crate::state::store::{Cell, Store, Timers};
use crate::state::table::{Change, Table};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Left,
    Right,
}

/// The tuples of one key, or of one key in one window.
#[derive(Debug, Default)]
pub(super) struct Partners {
    sides: [Kept; 2],
    /// How long a tuple stays after its deadline; see [`Flow::grace_ms`].
    grace_ms: i64,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Kept {
    /// Sorted by time.
    entries: VecDeque<Entry>,
    /// The index of the first entry with `is_alone`, or the number of entries if there is none.
    first_alone: usize,
    /// The first entry's deadline and the last entry's time, if any. They spare most tuples from
    /// reading `entries`, which is rarely in the CPU cache.
    first_deadline: i64,
    last_time: i64,
}

#[derive(Debug)]
struct Entry {
    tuple: Tuple,
    /// The watermark at which all partners have arrived.
    deadline: i64,
    /// True if the tuple has no partner yet, and is to be emitted unmatched at its deadline.
    is_alone: bool,
}

impl Store<Partners> {
    /// Stores a tuple, and passes its pairs to `pass_on`. Returns an error if the tuple, or a pair
    /// with it, could not be evaluated.
    pub fn add(
        &mut self,
        flow: &Flow,
        stage: &JoinStage,
        side: Side,
        tuple: &Tuple,
        key: &mut Vec<u8>,
        pass_on: &mut impl FnMut(Tuple),
    ) -> Result<(), String> {
        let is_outer = match side {
            Side::Left => stage.kind.keeps_left(),
            Side::Right => stage.kind.keeps_right(),
        };
        if !encode_key(flow, stage, side, tuple, key)? {
            if is_outer {
                pass_on(tuple.clone());
            }
            return Ok(());
        }
        let time = tuple.time();
        let (earliest, latest, deadline) = match (stage.within, side) {
            (
                Within::Interval {
                    before_ms,
                    after_ms,
                },
                Side::Left,
            ) => (time - before_ms, time + after_ms, time + after_ms),
            (
                Within::Interval {
                    before_ms,
                    after_ms,
                },
                Side::Right,
            ) => (
                time - after_ms,
                time + before_ms,
                time + before_ms + stage.delay_ms,
            ),
            _ => {
                let end = tuple.window.map_or(time, |window| window.max_timestamp());
                put_signed(key, end);
                (i64::MIN, end, end)
            }
        };
        self.update(key, |partners| {
            let mut outcome = Ok(());
            let mut is_alone = is_outer;
            let others = &mut partners.sides[1 - side as usize];
            let from = match others.last_time < earliest {
                true => others.entries.len(),
                false => (others.entries).partition_point(|other| other.tuple.time() < earliest),
            };
            for other in others
                .entries
                .range_mut(from..)
                .take_while(|other| other.tuple.time() <= latest)
            {
                let pair = match side {
                    Side::Left => tuple.joined(&other.tuple),
                    Side::Right => other.tuple.joined(tuple),
                };
                match is_pair(flow, stage, &pair) {
                    Ok(true) => {
                        (is_alone, other.is_alone) = (false, false);
                        pass_on(pair);
                    }
                    Ok(false) => {}
                    Err(reason) => outcome = Err(reason),
                }
            }
            others.skip_paired();
            partners.grace_ms = flow.grace_ms().unwrap_or(0);
            partners.keep(
                side,
                Entry {
                    tuple: tuple.clone(),
                    deadline,
                    is_alone,
                },
            );
            outcome
        })
    }

    /// Returns the unmatched tuple with the earliest deadline.
    pub fn pop_alone(&mut self) -> Option<Tuple> {
        self.fire(|_, partners| {
            let sides = partners.sides.iter_mut();
            let side = sides.min_by_key(|side| side.deadline().unwrap_or(i64::MAX))?;
            let entry = side.entries.get_mut(side.first_alone)?;
            entry.is_alone = false;
            let tuple = entry.tuple.clone();
            side.skip_paired();
            Some(tuple)
        })?
    }

    /// Drops the tuples that only late records could match. See [`Store::expire_some`].
    pub fn forget(&mut self, late_at: i64) -> bool {
        self.expire_some(late_at, |_, partners| {
            for side in &mut partners.sides {
                while let Some(entry) = side
                    .entries
                    .pop_front_if(|entry| entry.deadline + partners.grace_ms <= late_at)
                {
                    side.first_alone = side.first_alone.saturating_sub(1);
                    partners.bytes -= entry.tuple.bytes();
                }
                side.first_deadline = side.entries.front().map_or(0, |first| first.deadline);
            }
        })
    }
}

impl Table<Setting> {
    /// Stores a version of a table row. If its join key cannot be computed, no lookup finds it.
    pub fn add(
        &mut self,
        flow: &Flow,
        stage: &JoinStage,
        event: &Event<'_>,
        change: &TableChange<'_>,
    ) -> Result<(), String> {
        let mut value = Vec::new();
        let has_value = match change.columns.filter(|_| !stage.is_by_record_key) {
            Some(columns) => {
                let tuple = Tuple::new(event.position, columns.into());
                encode_key(flow, stage, Side::Right, &tuple, &mut value)
            }
            None => Ok(stage.is_by_record_key),
        };
        self.put(Change {
            key: change.key,
            time: event.position.event_time,
            columns: change.columns,
            found_by: (has_value == Ok(true)).then_some(&value[..]),
            follows_gap: event.follows_gap,
            may_lack_earlier: false,
            has_substitute_time: change.has_substitute_time,
            partition: None,
        });
        has_value.map(drop)
    }

    /// Joins a tuple with each matching row of this table, which is input number `input`. Returns
    /// whether the table has a row with the tuple's key; `None` if that key is NULL.
    pub fn look_up(
        &self,
        flow: &Flow,
        input: usize,
        tuple: &Tuple,
        value: &mut Vec<u8>,
        pass_on: &mut impl FnMut(Tuple),
    ) -> Result<Option<bool>, String> {
        let stage = &flow.joins[input - 1];
        let mut is_found = None;
        let mut is_alone = stage.kind.keeps_left();
        if encode_key(flow, stage, Side::Left, tuple, value)? {
            is_found = Some(false);
            for columns in self.rows_at(value, tuple.time().into()) {
                is_found = Some(true);
                let pair = tuple.clone().with_part(input, columns.clone());
                if is_pair(flow, stage, &pair)? {
                    is_alone = false;
                    pass_on(pair);
                }
            }
        }
        if is_alone {
            pass_on(tuple.clone());
        }
        Ok(is_found)
    }
}

/// Overwrites `key` with the join key of a tuple. Returns false if a part is NULL.
fn encode_key(
    flow: &Flow,
    stage: &JoinStage,
    side: Side,
    tuple: &Tuple,
    key: &mut Vec<u8>,
) -> Result<bool, String> {
    key.clear();
    [&stage.left_key, &stage.right_key][side as usize].encode(&flow.columns_of(tuple).row, key)
}

/// True if two tuples with equal keys meet the rest of the join's condition.
fn is_pair(flow: &Flow, stage: &JoinStage, pair: &Tuple) -> Result<bool, String> {
    Ok(stage.residual.is_empty() || stage.residual.hold(&flow.columns_of(pair).row, "on")?)
}

impl Partners {
    fn keep(&mut self, side: Side, entry: Entry) {
        self.bytes += entry.tuple.bytes();
        let Kept {
            entries,
            first_alone,
            first_deadline,
            last_time,
        } = &mut self.sides[side as usize];
        let time = entry.tuple.time();
        let at = match entries.is_empty() || *last_time <= time {
            true => entries.len(),
            false => entries.partition_point(|other| other.tuple.time() <= time),
        };
        if at == 0 {
            *first_deadline = entry.deadline;
        }
        if at == entries.len() {
            *last_time = time;
        }
        if at <= *first_alone {
            *first_alone = if entry.is_alone { at } else { *first_alone + 1 };
        }
        if entries.is_empty() {
            // Allocate just one entry: most keys have a single tuple on one of their sides.
            entries.reserve_exact(1);
        }
        entries.insert(at, entry);
    }
}

impl Kept {
    fn skip_paired(&mut self) {
        let rest = self.entries.range(self.first_alone..);
        self.first_alone += rest.take_while(|entry| !entry.is_alone).count();
    }

    fn deadline(&self) -> Option<i64> {
        self.entries
            .get(self.first_alone)
            .map(|entry| entry.deadline)
    }
}

impl Cell for Partners {
    type Context = Setting;

    fn timers(&self) -> Option<Timers> {
        let oldest = self.sides.iter().filter(|side| !side.entries.is_empty());
        let expiry = oldest.map(|side| side.first_deadline).min()? + self.grace_ms;
        Some(Timers {
            deadline: self.sides.iter().filter_map(Kept::deadline).min(),
            expiry: Some(expiry),
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for side in &self.sides {
            put_unsigned(out, side.entries.len() as u64);
            for entry in &side.entries {
                entry.tuple.encode(out);
                put_signed(out, entry.deadline - entry.tuple.time());
                put_bool(out, entry.is_alone);
            }
        }
    }

    fn decode(setting: &Setting, reader: &mut Reader<'_>) -> Result<Partners, CodecError> {
        let mut partners = Partners {
            grace_ms: setting.grace_ms,
            ..Partners::default()
        };
        for side in [Side::Left, Side::Right] {
            for _ in 0..reader.count()? {
                let tuple = Tuple::decode(reader)?;
                let deadline = tuple.time().saturating_add(reader.signed()?);
                partners.keep(
                    side,
                    Entry {
                        tuple,
                        deadline,
                        is_alone: reader.bool()?,
                    },
                );
            }
        }
        Ok(partners)
    }
}
