//! Evens out the preferred leaders. That only reorders replicas, and copies nothing.

use std::cmp::Reverse;

use super::layout::Layout;

/// A partition whose preferred leadership can pass from one broker (the giver) to another (the
/// taker).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// How many more partitions of this partition's topic the giver leads than the taker.
    surplus: i64,
    partition: usize,
}

/// The best offer for each pair of brokers, indexed as `[giver][taker]`.
type Offers = Vec<Vec<Option<Offer>>>;

/// Makes the replica whose broker leads the fewest partitions the preferred leader.
pub(super) fn choose(layout: &mut Layout, partition: usize) {
    let replicas = layout.replicas(partition).iter().copied();
    let best = replicas
        .filter(|it| layout.is_target(*it))
        .min_by_key(|broker| {
            let own = i64::from(layout.replicas(partition).first() == Some(broker));
            let of_topic = layout.leaders_of_topic(partition, *broker);
            (layout.load(*broker).leaders - own, of_topic - own)
        });
    if let Some(broker) = best {
        layout.prefer(partition, broker);
    }
}

/// Balances the brokers' leader counts, and then each topic's leaders as far as that allows.
pub(super) fn even(layout: &mut Layout) {
    loop {
        let offers = offers(layout);
        let changes = chain(layout, &offers).or_else(|| trade(layout, &offers));
        let Some(changes) = changes else {
            return;
        };
        for (partition, broker) in changes {
            layout.prefer(partition, broker);
        }
    }
}

fn offers(layout: &Layout) -> Offers {
    let mut offers = vec![vec![None; layout.broker_count()]; layout.broker_count()];
    for partition in layout.movable() {
        let Some((&giver, followers)) = layout.replicas(partition).split_first() else {
            continue;
        };
        for &taker in followers.iter().filter(|it| layout.is_target(**it)) {
            let led = |broker| layout.leaders_of_topic(partition, broker);
            let surplus = led(giver) - led(taker);
            let best = &mut offers[giver][taker];
            *best = Some(Offer { surplus, partition }).max(*best);
        }
    }
    offers
}

/// Finds leadership transfers from a broker to one that leads at least two partitions fewer. If the
/// two share no partition, each intermediate broker gains one leadership and gives up one.
fn chain(layout: &Layout, offers: &Offers) -> Option<Vec<(usize, usize)>> {
    let leaders = |broker: usize| layout.load(broker).leaders;
    let mut givers = Vec::from_iter(0..layout.broker_count());
    givers.sort_by_key(|broker| Reverse(leaders(*broker)));
    givers.into_iter().find_map(|giver| {
        // Search breadth-first. `reached` pairs each broker with the transfers that lead to it.
        let mut reached = vec![(giver, Vec::new())];
        let mut next = 0;
        while let Some((from, path)) = reached.get(next).cloned() {
            for (to, offer) in offers[from].iter().enumerate() {
                if let Some(offer) = offer
                    && reached.iter().all(|(broker, _)| *broker != to)
                {
                    reached.push((to, [&path[..], &[(offer.partition, to)]].concat()));
                }
            }
            next += 1;
        }
        let (taker, path) = reached.into_iter().min_by_key(|(it, _)| leaders(*it))?;
        (leaders(giver) > leaders(taker) + 1).then_some(path)
    })
}

/// Finds leadership transfers that spread a topic's leaders without unbalancing the brokers'
/// totals.
fn trade(layout: &Layout, offers: &Offers) -> Option<Vec<(usize, usize)>> {
    let count = layout.broker_count();
    let mut pairs = (0..count).flat_map(|giver| (0..count).map(move |taker| (giver, taker)));
    pairs.find_map(|(giver, taker)| {
        let there = offers[giver][taker].filter(|offer| offer.surplus > 1)?;
        if layout.load(giver).leaders > layout.load(taker).leaders {
            return Some(vec![(there.partition, taker)]);
        }
        let back = offers[taker][giver].filter(|back| there.surplus + back.surplus > 2)?;
        Some(vec![(there.partition, taker), (back.partition, giver)])
    })
}
