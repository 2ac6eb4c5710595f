//! The final results of Nexmark's queries, computed from lists. Joins have no bounds on time here,
//! as in Nexmark itself. The events are of one day, and in the order of their times.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nexmark::event::{Auction, Bid, Event, Person};
use serde_json::{Value, json};
use streamgauge_physical_plan::plan::timestamp_text;

const PLAIN: &str = "auction bidder price date_time extra";
const WITH_CHANNEL: &str = "auction bidder price channel";

#[derive(Default)]
pub struct Model {
    people: BTreeMap<usize, Person>,
    auctions: BTreeMap<usize, Auction>,
    pub bids: Vec<Bid>,
}

struct Sale<'m> {
    auction: &'m Auction,
    winner: &'m Bid,
    last_bid_ms: u64,
}

impl Model {
    pub fn new(events: impl Iterator<Item = Event>) -> Model {
        let mut model = Model::default();
        for event in events {
            match event {
                Event::Person(person) => _ = model.people.insert(person.id, person),
                Event::Auction(auction) => _ = model.auctions.insert(auction.id, auction),
                Event::Bid(bid) => model.bids.push(bid),
            }
        }
        model
    }

    pub fn results(&self, query: &str) -> Vec<Value> {
        let each = |row: &dyn Fn(&Bid) -> Option<Value>| self.bids.iter().filter_map(row).collect();
        let by_auction = || groups(&self.bids, |bid| bid.auction);
        let by_bidder = || groups(&self.bids, |bid| bid.bidder);
        // The variants of a query have its results.
        match query.split('-').next().unwrap_or(query) {
            "q0" => each(&|bid| Some(pick(bid, PLAIN))),
            "q1" => each(&|bid| Some(with(pick(bid, PLAIN), json!({ "price": euros(bid) })))),
            "q2" => each(&|bid| (bid.auction % 123 == 0).then(|| pick(bid, "auction price"))),
            "q3" => self.local_sellers(),
            "q4" => self.category_prices(),
            "q5" => self.hot_auctions(),
            "q6" => self.seller_prices(),
            "q7" => self.highest_bids(),
            "q8" => self.new_sellers(),
            "q9" => self.sales().iter().map(winning_bid).collect(),
            "q10" => each(&|bid| {
                Some(with(
                    pick(bid, PLAIN),
                    json!({ "dt": day(bid), "hm": minute(bid) }),
                ))
            }),
            "q11" => by_bidder().flat_map(sessions).collect(),
            "q12" => by_bidder()
                .map(|bids| json!({ "bidder": bids[0].bidder, "bid_count": bids.len() }))
                .collect(),
            "q13" => each(&|bid| {
                let side = json!({ "value": (bid.auction % 10_000).to_string() });
                Some(with(pick(bid, "auction bidder price date_time"), side))
            }),
            "q14" => each(&calculation),
            "q15" => groups(&self.bids, day).map(statistics).collect(),
            "q16" => groups(&self.bids, |bid| &bid.channel)
                .map(channel_statistics)
                .collect(),
            "q17" => by_auction().map(auction_statistics).collect(),
            "q18" => groups(&self.bids, |bid| (bid.bidder, bid.auction))
                .map(|bids| json!(bids.last()))
                .collect(),
            "q19" => by_auction().flat_map(top_ten).collect(),
            "q20" => each(&|bid| self.with_auction(bid)),
            "q21" => each(&channel_id),
            "q22" => each(&|bid| {
                let parts: Vec<&str> = bid.url.split('/').collect();
                let directories = json!({ "dir1": parts[3], "dir2": parts[4], "dir3": parts[5] });
                Some(with(pick(bid, WITH_CHANNEL), directories))
            }),
            "rising" => by_auction().flat_map(rises).collect(),
            _ => panic!("there is no query {query}"),
        }
    }

    fn sellers(&self) -> impl Iterator<Item = (&Auction, &Person)> {
        self.auctions
            .values()
            .filter_map(|auction| Some((auction, self.people.get(&auction.seller)?)))
    }

    fn local_sellers(&self) -> Vec<Value> {
        let local = self.sellers().filter(|(auction, seller)| {
            auction.category == 10 && ["or", "id", "ca"].contains(&&*seller.state)
        });
        let row = |(
            auction,
            Person {
                name, city, state, ..
            },
        ): (&Auction, &Person)| {
            json!({ "name": name, "city": city, "state": state, "id": auction.id })
        };
        local.map(row).collect()
    }

    fn new_sellers(&self) -> Vec<Value> {
        let mut rows = BTreeMap::new();
        for (auction, seller) in self.sellers() {
            if auction.date_time / 10_000 == seller.date_time / 10_000 {
                let start = text(seller.date_time / 10_000 * 10_000);
                let row = json!({ "id": seller.id, "name": seller.name, "window_start": start });
                rows.insert(seller.id, row);
            }
        }
        rows.into_values().collect()
    }

    fn sales(&self) -> Vec<Sale<'_>> {
        let sales = groups(&self.bids, |bid| bid.auction).filter_map(|mut bids| {
            let auction = self.auctions.get(&bids[0].auction)?;
            bids.retain(|bid| (auction.date_time..=auction.expires).contains(&bid.date_time));
            Some(Sale {
                auction,
                winner: bids.iter().min_by_key(|bid| Reverse(bid.price))?,
                last_bid_ms: bids.last()?.date_time,
            })
        });
        sales.collect()
    }

    fn category_prices(&self) -> Vec<Value> {
        groups(&self.sales(), |sale| sale.auction.category)
            .map(|sales| json!({ "category": sales[0].auction.category, "price": mean(&sales) }))
            .collect()
    }

    fn seller_prices(&self) -> Vec<Value> {
        let mut rows = Vec::new();
        for mut sales in groups(&self.sales(), |sale| sale.auction.seller) {
            sales.sort_by_key(|sale| sale.last_bid_ms);
            for ten in sales.windows(10) {
                rows.push(json!({ "seller": ten[0].auction.seller, "price": mean(ten) }));
            }
        }
        rows
    }

    fn hot_auctions(&self) -> Vec<Value> {
        let mut windows = BTreeMap::<u64, BTreeMap<usize, usize>>::new();
        for bid in &self.bids {
            for window in (bid.date_time / 2000..).take(5) {
                *windows
                    .entry(window)
                    .or_default()
                    .entry(bid.auction)
                    .or_default() += 1;
            }
        }
        let hot = windows.values().flat_map(|counts| {
            let most = counts.values().max();
            counts.iter().filter(move |(_, count)| Some(*count) == most)
        });
        hot.map(|(auction, num)| json!({ "auction": auction, "num": num }))
            .collect()
    }

    fn highest_bids(&self) -> Vec<Value> {
        let highest = groups(&self.bids, |bid| bid.date_time / 10_000).flat_map(|bids| {
            let start = bids[0].date_time / 10_000 * 10_000;
            let price = bids.iter().map(|bid| bid.price).max();
            self.bids.iter().filter(move |bid| {
                Some(bid.price) == price && (start..=start + 10_000).contains(&bid.date_time)
            })
        });
        highest.map(|bid| pick(bid, PLAIN)).collect()
    }

    fn with_auction(&self, bid: &Bid) -> Option<Value> {
        let auction = self.auctions.get(&bid.auction)?;
        let own = json!({ "auction_date_time": auction.date_time, "auction_extra": auction.extra });
        let mut row = with(with(json!(auction), own), json!(bid));
        row.as_object_mut()?.remove("id");
        (auction.category == 10).then_some(row)
    }
}

fn winning_bid(
    Sale {
        auction, winner, ..
    }: &Sale<'_>,
) -> Value {
    let own = json!({ "bid_date_time": winner.date_time, "bid_extra": winner.extra });
    with(with(json!(auction), own), pick(winner, "bidder price"))
}

fn sessions(bids: Vec<&Bid>) -> Vec<Value> {
    let row = |bids: &[&Bid]| {
        json!({
            "bidder": bids[0].bidder,
            "bid_count": bids.len(),
            "window_start": text(bids[0].date_time),
            "window_end": text(bids[bids.len() - 1].date_time + 10_000),
        })
    };
    bids.chunk_by(|bid, next| next.date_time - bid.date_time <= 10_000)
        .map(row)
        .collect()
}

fn calculation(bid: &Bid) -> Option<Value> {
    let kind = match bid.date_time / 3_600_000 % 24 {
        8..=18 => "dayTime",
        ..=6 | 20.. => "nightTime",
        _ => "otherTime",
    };
    let (price, count) = (euros(bid), bid.extra.matches('c').count());
    let own = json!({ "price": price, "bid_time_type": kind, "c_counts": count });
    (price > 1e6 && price < 5e7).then(|| with(pick(bid, PLAIN), own))
}

/// Counts different values among all bids, and in each range of prices.
fn ranks(bids: &[&Bid], name: &str, value: fn(&Bid) -> u64) -> Value {
    let ranges = [
        ("total", 0..usize::MAX),
        ("rank1", 0..10_000),
        ("rank2", 10_000..1_000_000),
        ("rank3", 1_000_000..usize::MAX),
    ];
    Value::from_iter(ranges.map(|(rank, prices)| {
        let bids = bids
            .iter()
            .copied()
            .filter(|bid| prices.contains(&bid.price));
        (
            format!("{rank}_{name}"),
            BTreeSet::from_iter(bids.map(value)).len(),
        )
    }))
}

fn bid_counts(bids: &[&Bid]) -> Value {
    with(
        json!({ "day": day(bids[0]) }),
        ranks(bids, "bids", |bid| bid.date_time),
    )
}

fn statistics(bids: Vec<&Bid>) -> Value {
    let bidders = ranks(&bids, "bidders", |bid| bid.bidder as u64);
    let auctions = ranks(&bids, "auctions", |bid| bid.auction as u64);
    with(bid_counts(&bids), with(bidders, auctions))
}

fn channel_statistics(bids: Vec<&Bid>) -> Value {
    let latest = bids.iter().copied().map(minute).max();
    with(
        json!({ "channel": bids[0].channel, "minute": latest }),
        statistics(bids),
    )
}

fn auction_statistics(bids: Vec<&Bid>) -> Value {
    let prices = || bids.iter().map(|bid| bid.price);
    let own = json!({
        "auction": bids[0].auction,
        "min_price": prices().min(),
        "max_price": prices().max(),
        "sum_price": prices().sum::<usize>(),
        "avg_price": prices().sum::<usize>() as f64 / bids.len() as f64,
    });
    with(own, bid_counts(&bids))
}

fn top_ten(mut bids: Vec<&Bid>) -> impl Iterator<Item = Value> {
    bids.sort_by_key(|bid| Reverse(bid.price));
    let ranked = (1..=10).zip(bids);
    ranked.map(|(place, bid)| with(json!(bid), json!({ "place": place })))
}

fn channel_id(bid: &Bid) -> Option<Value> {
    let known = ["Apple", "Google", "Facebook", "Baidu"];
    let id = match known.iter().position(|name| *name == bid.channel) {
        Some(id) => id.to_string(),
        None => bid.url.split_once("&channel_id=")?.1.to_owned(),
    };
    Some(with(pick(bid, WITH_CHANNEL), json!({ "channel_id": id })))
}

fn rises(bids: Vec<&Bid>) -> Vec<Value> {
    let (mut rows, mut rest) = (Vec::new(), &bids[..]);
    while let Some(rises) = rest
        .windows(2)
        .position(|pair| pair[1].price <= pair[0].price)
    {
        if rises < 2 {
            rest = &rest[1..];
            continue;
        }
        let own = json!({ "lowest": rest[0].price, "highest": rest[rises].price, "rises": rises });
        rows.push(with(pick(rest[0], "auction"), own));
        rest = &rest[rises + 2..];
    }
    rows
}

fn groups<'i, I, K: Ord>(items: &'i [I], key: fn(&'i I) -> K) -> impl Iterator<Item = Vec<&'i I>> {
    let mut groups = BTreeMap::<K, Vec<&I>>::new();
    for item in items {
        groups.entry(key(item)).or_default().push(item);
    }
    groups.into_values()
}

fn pick(bid: &Bid, columns: &str) -> Value {
    let mut all = json!(bid);
    columns
        .split(' ')
        .map(|column| (column, all[column].take()))
        .collect()
}

fn with(mut row: Value, mut more: Value) -> Value {
    row.as_object_mut()
        .expect("an object")
        .append(more.as_object_mut().expect("an object"));
    row
}

fn mean(sales: &[&Sale<'_>]) -> f64 {
    sales.iter().map(|sale| sale.winner.price).sum::<usize>() as f64 / sales.len() as f64
}

fn euros(bid: &Bid) -> f64 {
    (bid.price * 908) as f64 / 1000.0
}

fn text(time_ms: u64) -> String {
    timestamp_text(time_ms as i64)
}

fn day(bid: &Bid) -> String {
    text(bid.date_time)[..10].to_owned()
}

fn minute(bid: &Bid) -> String {
    text(bid.date_time)[11..16].to_owned()
}
