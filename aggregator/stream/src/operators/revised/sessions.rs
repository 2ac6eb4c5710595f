//! Sessions over rows that can be retracted. A retraction may shorten a session, split it or remove
//! it, so the sessions of a group are found anew from its rows.
//!
//! That takes a pass over the rows. So a change only sets the timers to a conservative early time,
//! and the pass is made when one of them fires.

use std::collections::BTreeSet;

use streamgauge_aggregates::window::{Pane, SessionWindows, Window};

use super::rows::{GroupRows, Output, Rules};
use super::spans::Spans;
use crate::operators::operator::Reported;

/// A session, or the part of a long one between two cuts.
struct Session {
    window: Window,
    /// For a part of a long session: the end of the session gap after its last row.
    long_until: Option<i64>,
}

/// True if a row whose own session is `alone` would be in a session with one of the group's rows.
pub(super) fn touches(rows: &GroupRows, alone: Window) -> bool {
    let gap_ms = alone.end() - alone.start();
    let next = rows.times_from(alone.start().saturating_sub(gap_ms)).next();
    next.is_some_and(|time| time <= alone.end())
}

pub(super) fn note_change(
    windows: &SessionWindows,
    rows: &mut GroupRows,
    pane: Pane,
    is_insert: bool,
) {
    let time = pane.span.start();
    rows.changed.add(time, time);
    let earliest = match is_insert && windows.max_ms().is_none() {
        true => pane.last.max_timestamp(),
        // Use the earliest time: the rows before this one may form a session that ends earlier, or
        // that is cut.
        false => {
            rows.times_from(i64::MIN)
                .next()
                .map_or(time, |first| first.min(time))
                - 1
        }
    };
    for timer in [&mut rows.timers.deadline, &mut rows.timers.expiry] {
        *timer = Some(timer.map_or(earliest, |at| at.min(earliest)));
    }
}

/// Emits the changed sessions that have ended at `to`, and retracts those that no longer exist.
pub(super) fn report(
    rules: &Rules,
    windows: &SessionWindows,
    rows: &mut GroupRows,
    to: i64,
    output: &mut Output<'_>,
) {
    let sessions = sessions_of(windows, rows).into_iter();
    let current: BTreeSet<Window> = sessions.map(|session| session.window).collect();
    let has_news = |window: &&Window| {
        !rows.reported.contains_key(window)
            || rows.changed.has_any(window.start(), window.max_timestamp())
    };
    let news = current.iter().filter(has_news);
    let (due, waiting): (Vec<Window>, Vec<Window>) =
        news.partition(|window| window.is_closed_at(to));
    let mut gone: Vec<Window> = rows.reported.keys().copied().collect();
    gone.retain(|window| !current.contains(window));
    let overlap =
        |one: &Window, other: &Window| one.start() < other.end() && other.start() < one.end();
    // Keep an old result until the overlapping session that replaces it is emitted.
    let has_heir = |old: &Window| due.iter().chain(&waiting).any(|new| overlap(old, new));
    for old in gone
        .extract_if(.., |old| !has_heir(old))
        .collect::<Vec<_>>()
    {
        let before = rows.reported.remove(&old).unwrap_or_default();
        rows.report(old, None, before, output);
    }
    for window in due {
        let mut before = rows.reported.remove(&window).unwrap_or_default();
        for old in gone.extract_if(.., |old| overlap(old, &window)) {
            let Reported { results, is_shown } = rows.reported.remove(&old).unwrap_or_default();
            before.results = before.results.max(results);
            if output.reporter.keeps_latest_only() {
                before.is_shown |= is_shown;
            } else if is_shown {
                output.reporter.retract(output.group_key, old);
            }
        }
        let aggregates = rows.aggregates(rules, window);
        let reported = rows.report(window, aggregates.as_deref(), before, output);
        rows.reported.insert(window, reported);
        output.reporter.note_session(window);
    }
    rows.changed = Spans::default();
    for window in &waiting {
        rows.changed.add(window.start(), window.start());
    }
    rows.timers.deadline = waiting.first().map(Window::max_timestamp);
}

/// Drops the sessions that are closed at `late_at`.
pub(super) fn forget(rules: &Rules, windows: &SessionWindows, rows: &mut GroupRows, late_at: i64) {
    let sessions = sessions_of(windows, rows);
    let closed = sessions.partition_point(|session| session.window.is_closed_at(late_at));
    if let Some(last) = sessions[..closed].last() {
        rows.remove_first(rules, |time| time < last.window.end());
        // Keep later results even if their windows are closed: a longer session will retract them.
        rows.reported.retain(|window, _| *window > last.window);
        rows.long_until = last.long_until;
    }
    let first_open = sessions
        .get(closed)
        .map(|session| session.window.max_timestamp());
    // Keep the group until `long_until`: a row may still continue a long session whose parts are
    // closed.
    rows.timers.expiry = first_open.or(rows.long_until.filter(|until| *until > late_at));
    rows.keep_last_readings(rules, late_at);
}

/// The sessions of a group, in their order.
fn sessions_of(windows: &SessionWindows, rows: &GroupRows) -> Vec<Session> {
    // Merge rows within the gap of each other into parts, without crossing a cut.
    let mut parts: Vec<Window> = Vec::new();
    for alone in rows
        .times_from(i64::MIN)
        .filter_map(|time| windows.alone(time))
    {
        let is_in = |part: &Window| {
            alone.start() <= part.end() && windows.cell(part.start()).contains(alone.start())
        };
        match parts.last_mut() {
            Some(part) if is_in(part) => *part = part.hull(alone),
            _ => parts.push(alone),
        }
    }
    let mut sessions = Vec::new();
    for parts in parts.chunk_by(|one, next| next.start() <= one.end()) {
        let whole = parts[0].hull(parts[parts.len() - 1]);
        let is_long = windows
            .max_ms()
            .is_some_and(|max| whole.end() - whole.start() > max)
            || rows.long_until.is_some_and(|until| whole.start() <= until);
        if !is_long {
            sessions.push(Session {
                window: whole,
                long_until: None,
            });
            continue;
        }
        sessions.extend(parts.iter().filter_map(|part| {
            let end = part.end().min(windows.cell(part.start()).end());
            Some(Session {
                window: Window::new(part.start(), end)?,
                long_until: Some(part.end()),
            })
        }));
    }
    sessions
}
