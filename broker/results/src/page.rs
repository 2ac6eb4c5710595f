//! Collects one page of results, with the latest revision of each, in a single pass over a log that
//! is only nearly in the page's order.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A result's sort key, also used as a page cursor: its window's end, then its group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The window's end, negated if the newest results come first, so that places sort in page
    /// order.
    time: i64,
    group: String,
}

/// Which results come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    NewestFirst,
    OldestFirst,
}

impl Place {
    pub fn new(order: Order, window_end: i64, group: &str) -> Place {
        let time = match order {
            Order::NewestFirst => window_end.saturating_neg(),
            Order::OldestFirst => window_end,
        };
        Place {
            time,
            group: group.to_owned(),
        }
    }

    pub fn window_end(&self, order: Order) -> i64 {
        match order {
            Order::NewestFirst => self.time.saturating_neg(),
            Order::OldestFirst => self.time,
        }
    }

    pub fn group(&self) -> &str {
        &self.group
    }
}

/// Collects a page. It keeps only the results that fit on the page in memory.
#[derive(Debug)]
pub(super) struct Page {
    order: Order,
    results_max: usize,
    bytes_max: usize,
    /// Where the page begins.
    from: Option<Place>,
    /// Where the next page begins; `None` until this one is full or has been cut.
    end: Option<Place>,
    found: BTreeMap<Place, Found>,
    bytes: usize,
}

#[derive(Debug)]
struct Found {
    offset: i64,
    /// `None` for a retraction, which is kept because it may hide an earlier result that is read
    /// later.
    value: Option<Bytes>,
}

impl Found {
    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

impl Page {
    pub fn new(order: Order, from: Option<Place>, results_max: usize, bytes_max: usize) -> Page {
        Page {
            order,
            results_max: results_max.max(1),
            bytes_max,
            from,
            end: None,
            found: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Adds a result; results may come in any order. Of several with the same place, the one with
    /// the greatest offset wins, since all results of a group are in one partition.
    pub fn offer(&mut self, window_end: i64, group: &str, offset: i64, value: Option<&[u8]>) {
        self.insert(Place::new(self.order, window_end, group), offset, value);
    }

    /// Merges in another page with the same start. Its tombstones do not hide this page's results.
    pub fn merge(&mut self, other: Page) {
        if let Some(end) = other.end {
            self.cut(end);
        }
        for (place, found) in other.found.into_iter().filter(|it| it.1.value.is_some()) {
            self.insert(place, found.offset, found.value.as_deref());
        }
    }

    fn insert(&mut self, place: Place, offset: i64, value: Option<&[u8]>) {
        let is_before = self.from.as_ref().is_some_and(|from| place < *from);
        let is_after = self.end.as_ref().is_some_and(|end| place >= *end);
        // At equal offsets, a value wins over a removal: a single row's revision follows the
        // removal of the old row at the same offset.
        let is_known = |it: &Found| (it.offset, it.value.is_some()) >= (offset, value.is_some());
        if is_before || is_after || self.found.get(&place).is_some_and(is_known) {
            return;
        }
        let found = Found {
            offset,
            value: value.map(Bytes::copy_from_slice),
        };
        self.bytes += found.bytes();
        if let Some(replaced) = self.found.insert(place, found) {
            self.bytes -= replaced.bytes();
        }
        while self.found.len() > self.results_max
            || (self.bytes > self.bytes_max && self.found.len() > 1)
        {
            let Some((last, found)) = self.found.pop_last() else {
                break;
            };
            self.bytes -= found.bytes();
            self.end = Some(last);
        }
    }

    /// The window end of the first result that does not fit on the page.
    pub fn end_time(&self) -> Option<i64> {
        let end = self.end.as_ref();
        end.map(|end| end.window_end(self.order))
    }

    /// The window end of the first result on the page.
    pub fn first_time(&self) -> Option<i64> {
        let (place, _) = self.found.iter().find(|(_, found)| found.value.is_some())?;
        Some(place.window_end(self.order))
    }

    /// Ends the page at `at`, unless it already ends earlier.
    pub fn cut(&mut self, at: Place) {
        if self.end.as_ref().is_none_or(|end| at < *end) {
            let dropped = self.found.split_off(&at);
            self.bytes -= dropped.values().map(Found::bytes).sum::<usize>();
            self.end = Some(at);
        }
    }

    /// The results in their order, and where the next page begins.
    pub fn finish(self) -> (Vec<Bytes>, Option<Place>) {
        let values = self.found.into_values().filter_map(|found| found.value);
        (values.collect(), self.end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn pages_have_the_latest_revisions_in_order(
            log in prop::collection::vec((1..8i64, 0..4u8, any::<bool>()), 0..60),
            results_max in 1..6usize,
            newest_first in any::<bool>(),
            backwards in any::<bool>(),
        ) {
            let order = match newest_first {
                true => Order::NewestFirst,
                false => Order::OldestFirst,
            };
            let mut model = BTreeMap::new();
            for (offset, (end, group, is_there)) in log.iter().enumerate() {
                let time = if newest_first { -end } else { *end };
                model.insert((time, group), is_there.then_some(offset));
            }
            let expected: Vec<String> =
                model.into_values().flatten().map(|offset| offset.to_string()).collect();

            let mut found = Vec::new();
            let mut from = None;
            loop {
                let mut page = Page::new(order, from.clone(), results_max, 1 << 20);
                let mut offer = |offset: usize| {
                    let (end, group, is_there) = log[offset];
                    let value = offset.to_string();
                    let value = is_there.then_some(value.as_bytes());
                    page.offer(end, &group.to_string(), offset as i64, value);
                };
                match backwards {
                    true => (0..log.len()).rev().for_each(&mut offer),
                    false => (0..log.len()).for_each(&mut offer),
                }
                prop_assert!(page.found.len() <= results_max);
                let (values, next) = page.finish();
                found.extend(values.iter().map(|value| String::from_utf8_lossy(value).into_owned()));
                prop_assert!(next.is_none() || next > from);
                match next {
                    Some(next) => from = Some(next),
                    None => break,
                }
            }
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_page_has_a_result_that_is_larger_than_it_may_be() {
        let mut page = Page::new(Order::OldestFirst, None, 10, 4);
        page.offer(2, "a", 0, Some(b"12345"));
        page.offer(3, "a", 1, Some(b"6"));
        let (values, next) = page.finish();
        assert_eq!(values, [Bytes::from_static(b"12345")]);
        assert_eq!(next.unwrap().window_end(Order::OldestFirst), 3);
    }
}
