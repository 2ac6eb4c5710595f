//! The steps of a rebalance that copy data. Each returns whether it has changed the layout.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::TOLERANCE_BYTES_MIN;
use super::layout::Layout;

/// The brokers' total sizes may differ by a tenth of their mean.
const TOLERANCE_DIVISOR: u64 = 10;
/// A step may copy at most this many bytes for each byte by which it balances two brokers.
const COPIED_PER_GAINED_MAX: u64 = 4;

/// Moves replicas out of racks that hold several replicas of one partition. As in Kafka, racks
/// count only if all brokers have one.
pub(super) fn spread_over_racks(layout: &mut Layout) -> bool {
    let targets = layout.targets();
    if !targets.iter().all(|broker| layout.has_rack(*broker)) {
        return false;
    }
    let mut has_changed = false;
    for partition in Vec::from_iter(layout.movable()) {
        let sources = layout.replicas(partition).iter();
        let pairs = sources.flat_map(|from| targets.iter().map(move |to| (*from, *to)));
        let best = pairs
            .filter(|(from, to)| layout.rack_gain(partition, *from, *to) > 0)
            .filter(|(from, to)| layout.may_shift(partition, *from, *to))
            .max_by_key(|(from, to)| {
                let gain = layout.rack_gain(partition, *from, *to);
                (gain, count(layout, *from), Reverse(count(layout, *to)))
            });
        if let Some((from, to)) = best {
            layout.shift(partition, from, to);
            has_changed = true;
        }
    }
    has_changed
}

/// Moves replicas until the brokers' counts differ by at most one, as far as racks and disks allow.
pub(super) fn even_counts(layout: &mut Layout) -> bool {
    even(layout, count, 1, |layout, from, to| {
        let surplus = count(layout, from) - count(layout, to);
        let bytes = |broker| layout.load(broker).bytes;
        let share = bytes(from).saturating_sub(bytes(to)) / surplus;
        // Prefer a topic that `from` has more of, so that a new broker does not get only idle
        // partitions.
        let best = candidates(layout, from, to).max_by_key(|partition| {
            let of_topic = |broker| layout.replicas_of_topic(*partition, broker);
            let misfit = layout.bytes(*partition).abs_diff(share);
            (of_topic(from) - of_topic(to), Reverse(misfit))
        });
        best.map(|partition| (partition, None))
    })
}

/// Balances bytes by swapping large replicas for small ones. It starts when brokers differ by more
/// than the tolerance and continues to half of it, so that new records do not call for another
/// rebalance at once.
pub(super) fn even_bytes(layout: &mut Layout) -> bool {
    let bytes = |layout: &Layout, broker| layout.load(broker).bytes;
    let targets = layout.targets();
    let total: u64 = targets.iter().map(|broker| bytes(layout, *broker)).sum();
    let mean = total / targets.len().max(1) as u64;
    let tolerance = TOLERANCE_BYTES_MIN.max(mean / TOLERANCE_DIVISOR);
    let has_changed = even(layout, bytes, tolerance, exchange);
    if has_changed {
        even(layout, bytes, tolerance / 2, exchange);
    }
    has_changed
}

/// A partition to move from one broker to another, and optionally one to move the opposite way.
type Step = (usize, Option<usize>);

/// Applies steps between brokers whose `measure` differs by more than `tolerance`, the most
/// unequal pair first.
fn even(
    layout: &mut Layout,
    measure: impl Fn(&Layout, usize) -> u64,
    tolerance: u64,
    find: impl Fn(&Layout, usize, usize) -> Option<Step>,
) -> bool {
    let targets = layout.targets();
    let mut exhausted = HashSet::new();
    let mut has_changed = false;
    loop {
        let pairs = targets.iter();
        let widest = pairs
            .flat_map(|from| targets.iter().map(move |to| (*from, *to)))
            .map(|(from, to)| {
                (
                    measure(layout, from).saturating_sub(measure(layout, to)),
                    from,
                    to,
                )
            })
            .filter(|(gap, from, to)| *gap > tolerance && !exhausted.contains(&(*from, *to)))
            .max();
        let Some((_, from, to)) = widest else {
            return has_changed;
        };
        let Some((there, back)) = find(layout, from, to) else {
            exhausted.insert((from, to));
            continue;
        };
        layout.shift(there, from, to);
        if let Some(back) = back {
            layout.shift(back, to, from);
        }
        has_changed = true;
    }
}

/// The step that brings the bytes of two brokers closest, without making their counts less even.
fn exchange(layout: &Layout, from: usize, to: usize) -> Option<Step> {
    let gap = layout.load(from).bytes - layout.load(to).bytes;
    let mut returns =
        Vec::from_iter(candidates(layout, to, from).map(|it| (layout.bytes(it), Some(it))));
    if count(layout, from) > count(layout, to) {
        returns.push((0, None));
    }
    returns.sort_unstable();
    let steps = candidates(layout, from, to).flat_map(|there| {
        let ideal = layout.bytes(there).saturating_sub(gap / 2);
        let above = returns.partition_point(|(bytes, _)| *bytes < ideal);
        let nearest = [0, above.saturating_sub(1), above];
        let nearest = nearest.map(|position| returns.get(position).copied());
        nearest.into_iter().flatten().map(move |it| (there, it))
    });
    let scored = steps.filter_map(|(there, (returned, back))| {
        let sent = layout.bytes(there);
        let net = sent.checked_sub(returned)?;
        let gain = net.min(gap.checked_sub(net)?);
        let copied = sent + returned;
        (gain > 0 && copied <= gain.saturating_mul(COPIED_PER_GAINED_MAX)).then_some((
            gain,
            Reverse(copied),
            (there, back),
        ))
    });
    scored.max().map(|(_, _, step)| step)
}

fn candidates(layout: &Layout, from: usize, to: usize) -> impl Iterator<Item = usize> {
    let held = layout.movable_on(from);
    held.filter(move |partition| layout.may_shift(*partition, from, to))
}

fn count(layout: &Layout, broker: usize) -> u64 {
    layout.load(broker).partitions.len() as u64
}
