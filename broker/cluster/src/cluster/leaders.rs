//! Tables through which brokers share their leaderships, connections and offline replicas.
//!
//! Each broker has one [`Table`] of its own state, whose version increases with each change. The
//! other brokers keep [`Copies`]: they send the version that they have and receive the newer rows,
//! in pages. A missed page is requested again, so a lost message never leaves a copy stale for
//! good.
//!
//! A restarted broker begins a new incarnation of its table, which resets all copies of it. If
//! several brokers claim to lead a partition, the one with the highest epoch wins.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};
use streamgauge_process::ids::base64;
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

/// The maximum number of partitions in one page. Each takes about 100 bytes.
const PAGE_LENGTH_MAX: usize = if cfg!(test) { 3 } else { 4_096 };

/// A table keeps as many withdrawn rows (tombstones) as live ones, and at least this many, for
/// copies that lag. A copy that is further behind is rebuilt, which costs no more.
const WITHDRAWN_KEPT_MIN: usize = if cfg!(test) { 2 } else { 256 };

/// The leadership of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    pub leader: i32,
    pub leader_epoch: i32,
    /// The broker ids of the in-sync replicas, including the leader.
    pub in_sync: Vec<i32>,
}

/// The state of a partition on the broker that owns the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The broker leads the partition.
    Led { epoch: i32, in_sync: Vec<i32> },
    /// The broker should have a replica, but it is not open or has failed.
    Offline,
}

/// The entry for one partition in a table or a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    #[serde(with = "base64")]
    topic: Uuid,
    partition: i32,
    /// `None` is a tombstone: it withdraws the partition's earlier state.
    state: Option<State>,
}

impl Row {
    fn key(&self) -> PartitionKey {
        PartitionKey {
            topic_id: self.topic,
            index: self.partition,
        }
    }
}

/// How much of a table a copy has received. The default is the position of an empty copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    #[serde(with = "base64")]
    incarnation: Uuid,
    /// The copy has all changes up to this version.
    version: u64,
    /// The table's version when the copy was started. The copy never had the rows that were
    /// withdrawn before this version.
    begun: u64,
}

/// The rows of a table that changed after a position, up to `PAGE_LENGTH_MAX` of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The position that the page follows. `None` if the copy must be cleared first.
    after: Option<Position>,
    upto: Position,
    reached: BTreeSet<i32>,
    rows: Vec<Row>,
    /// The sender's system clock.
    pub(super) clock_ms: i64,
}

/// This broker's partition states and connections, which the other brokers copy.
#[derive(Debug)]
pub struct Table {
    incarnation: Uuid,
    version: u64,
    /// The rows, keyed by the version of their last change.
    rows: BTreeMap<u64, Row>,
    versions: HashMap<PartitionKey, u64>,
    /// The versions of withdrawn rows.
    withdrawn: BTreeSet<u64>,
    /// The version of the last withdrawn row that was dropped from the table.
    forgotten: u64,
    reached: BTreeSet<i32>,
}

impl Table {
    /// Creates an empty table. `incarnation` must be unique to this start of the broker.
    pub fn new(incarnation: Uuid) -> Self {
        Self {
            incarnation,
            version: 0,
            rows: BTreeMap::new(),
            versions: HashMap::new(),
            withdrawn: BTreeSet::new(),
            forgotten: 0,
            reached: BTreeSet::new(),
        }
    }

    /// Records whether this broker is connected to `broker`. Returns true if that is a change.
    pub fn set_reached(&mut self, broker: i32, is_reached: bool) -> bool {
        let has_changed = match is_reached {
            true => self.reached.insert(broker),
            false => self.reached.remove(&broker),
        };
        self.version += u64::from(has_changed);
        has_changed
    }

    /// Sets the state of a partition; `None` withdraws it. Returns whether the table changed.
    pub fn set(&mut self, partition: PartitionKey, state: Option<State>) -> bool {
        let before = self.versions.get(&partition).copied();
        let told = before.and_then(|version| self.rows.get(&version)?.state.as_ref());
        if told == state.as_ref() {
            return false;
        }
        if let Some(version) = before {
            self.rows.remove(&version);
            self.withdrawn.remove(&version);
        }
        self.version += 1;
        if state.is_none() {
            self.withdrawn.insert(self.version);
        }
        let row = Row {
            topic: partition.topic_id,
            partition: partition.index,
            state,
        };
        self.versions.insert(partition, self.version);
        self.rows.insert(self.version, row);
        while self.withdrawn.len() > WITHDRAWN_KEPT_MIN.max(self.rows.len() / 2) {
            self.forget_oldest();
        }
        true
    }

    fn forget_oldest(&mut self) {
        let Some(version) = self.withdrawn.pop_first() else {
            return;
        };
        if let Some(row) = self.rows.remove(&version) {
            self.versions.remove(&row.key());
        }
        self.forgotten = version;
    }

    /// Whether there are updates for a copy at this position.
    pub fn is_newer_than(&self, known: Position) -> bool {
        (known.incarnation, known.version) != (self.incarnation, self.version)
    }

    /// The next page for a copy at this position.
    pub fn newer_than(&self, known: Position) -> Page {
        let goes_on = known.incarnation == self.incarnation
            && self.forgotten <= known.version.max(known.begun);
        let after = goes_on.then_some(known);
        let told = after.map_or(0, |known| known.version);
        let mut newer = self.rows.range((Excluded(told), Unbounded));
        let rows: Vec<Row> = newer
            .by_ref()
            .take(PAGE_LENGTH_MAX)
            .map(|(_, row)| row.clone())
            .collect();
        Page {
            clock_ms: 0,
            after,
            upto: Position {
                incarnation: self.incarnation,
                // The page ends before the first row that did not fit.
                version: newer.next().map_or(self.version, |(next, _)| next - 1),
                begun: after.map_or(self.version, |known| known.begun),
            },
            reached: self.reached.clone(),
            rows,
        }
    }
}

/// The copy of one other broker's table.
#[derive(Debug, Default)]
struct TableCopy {
    position: Position,
    reached: BTreeSet<i32>,
    states: HashMap<PartitionKey, State>,
}

/// The copies of all other brokers' tables.
#[derive(Debug, Default)]
pub struct Copies {
    by_broker: BTreeMap<i32, TableCopy>,
}

impl Copies {
    /// The position of a broker's copy.
    pub fn position(&self, broker: i32) -> Position {
        let copy = self.by_broker.get(&broker);
        copy.map_or_else(Position::default, |copy| copy.position)
    }

    /// Adds a page to a broker's copy. A page that does not follow the copy's position is ignored.
    pub fn take(&mut self, broker: i32, page: Page) {
        let copy = self.by_broker.entry(broker).or_default();
        match page.after {
            None => copy.states.clear(),
            Some(after) if after != copy.position => return,
            Some(_) => {}
        }
        for row in page.rows {
            let key = row.key();
            match row.state {
                Some(state) => copy.states.insert(key, state),
                None => copy.states.remove(&key),
            };
        }
        copy.position = page.upto;
        copy.reached = page.reached;
    }

    /// Drops the copy of a broker that has left the cluster.
    pub fn forget(&mut self, broker: i32) {
        self.by_broker.remove(&broker);
    }

    /// The leader of a partition, if another broker claims to lead it.
    pub fn leader(&self, partition: PartitionKey) -> Option<Leadership> {
        let told = self.by_broker.iter().filter_map(|(broker, copy)| {
            match copy.states.get(&partition)? {
                State::Led { epoch, in_sync } => Some((*epoch, *broker, in_sync)),
                State::Offline => None,
            }
        });
        let (leader_epoch, leader, in_sync) = told.max_by_key(|(epoch, ..)| *epoch)?;
        Some(Leadership {
            leader,
            leader_epoch,
            in_sync: in_sync.clone(),
        })
    }

    /// The partitions that a broker has last claimed to lead.
    pub(super) fn led_by(&self, broker: i32) -> impl Iterator<Item = PartitionKey> {
        let states = self.by_broker.get(&broker).into_iter();
        let states = states.flat_map(|copy| &copy.states);
        states.filter_map(|(key, state)| matches!(state, State::Led { .. }).then_some(*key))
    }

    /// Whether a broker has reported that its replica of the partition is offline.
    pub fn is_offline(&self, broker: i32, partition: PartitionKey) -> bool {
        let copy = self.by_broker.get(&broker);
        copy.and_then(|copy| copy.states.get(&partition)) == Some(&State::Offline)
    }

    /// The brokers that have reported a connection to `broker`.
    pub fn who_reach(&self, broker: i32) -> impl Iterator<Item = i32> {
        let copies = self.by_broker.iter();
        copies
            .filter(move |(_, copy)| copy.reached.contains(&broker))
            .map(|(by, _)| *by)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(index: i32) -> PartitionKey {
        PartitionKey {
            topic_id: Uuid::from_u128(3),
            index,
        }
    }

    fn led(epoch: i32) -> Option<State> {
        let in_sync = vec![7, 8];
        Some(State::Led { epoch, in_sync })
    }

    fn table(incarnation: u128) -> Table {
        Table::new(Uuid::from_u128(incarnation))
    }

    /// Brings the copy of broker 7's table up to date, and returns the number of pages it took.
    fn hear_all(copies: &mut Copies, table: &Table) -> usize {
        let mut pages = 0;
        while table.is_newer_than(copies.position(7)) {
            copies.take(7, table.newer_than(copies.position(7)));
            pages += 1;
        }
        pages
    }

    #[test]
    fn only_changes_are_told_and_none_twice() {
        let (mut table, mut copies) = (table(1), Copies::default());
        for index in 0..7 {
            assert!(table.set(key(index), led(1)));
        }
        assert_eq!(hear_all(&mut copies, &table), 3, "in pages");
        assert!(!table.set(key(0), led(1)) && !table.set(key(9), None));
        assert_eq!(hear_all(&mut copies, &table), 0);
        assert!(table.set(key(0), led(2)) && table.set_reached(8, true));
        assert!(!table.set_reached(8, true));
        let page = table.newer_than(copies.position(7));
        assert_eq!(page.rows.len(), 1);
        copies.take(7, page.clone());
        copies.take(7, page);
        assert!(!table.is_newer_than(copies.position(7)));
        assert_eq!(copies.leader(key(0)).map(|led| led.leader_epoch), Some(2));
    }

    #[test]
    fn an_older_leader_that_speaks_late_is_not_believed() {
        let mut copies = Copies::default();
        for (broker, epoch) in [(8, 5), (7, 4), (9, 3)] {
            let mut table = table(1);
            table.set(key(1), led(epoch));
            copies.take(broker, table.newer_than(Position::default()));
        }
        let known = copies.leader(key(1)).unwrap();
        assert_eq!((known.leader, known.leader_epoch), (8, 5));
        copies.forget(8);
        assert_eq!(copies.leader(key(1)).map(|led| led.leader), Some(7));
    }

    #[test]
    fn a_replica_is_offline_until_its_broker_tells_otherwise() {
        let (mut table, mut copies) = (table(1), Copies::default());
        table.set(key(1), Some(State::Offline));
        hear_all(&mut copies, &table);
        assert!(copies.is_offline(7, key(1)) && !copies.is_offline(8, key(1)));
        assert_eq!(copies.leader(key(1)), None);
        table.set(key(1), None);
        hear_all(&mut copies, &table);
        assert!(!copies.is_offline(7, key(1)));
    }

    #[test]
    fn a_page_reads_back_from_json() {
        let mut table = table(1);
        table.set(key(1), led(3));
        table.set(key(2), Some(State::Offline));
        table.set(key(2), None);
        table.set_reached(2, true);
        let page = table.newer_than(Position::default());
        let json = serde_json::to_vec(&page).unwrap();
        assert_eq!(serde_json::from_slice::<Page>(&json).unwrap(), page);
    }

    /// An event between two brokers, each of which keeps a copy of the other's table.
    #[derive(Debug, Clone)]
    enum Step {
        Set(usize, i32, Option<State>),
        Reach(usize, i32, bool),
        /// A broker asks the other for updates.
        Ask(usize),
        /// A request under way arrives and is answered. It may arrive once more.
        Answer(usize, bool),
        /// A page under way arrives. It may arrive once more.
        Arrive(usize, bool),
        Restart(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let state = prop_oneof![
            2 => (0..3).prop_map(led),
            1 => Just(Some(State::Offline)),
            3 => Just(None),
        ];
        let step = prop_oneof![
            8 => (0..2usize, 0..9, state).prop_map(|(of, at, state)| Step::Set(of, at, state)),
            1 => (0..2usize, 0..3, any::<bool>()).prop_map(|(of, to, is)| Step::Reach(of, to, is)),
            5 => (0..2usize).prop_map(Step::Ask),
            5 => (any::<usize>(), any::<bool>()).prop_map(|(at, stays)| Step::Answer(at, stays)),
            5 => (any::<usize>(), any::<bool>()).prop_map(|(at, stays)| Step::Arrive(at, stays)),
            1 => (0..2usize).prop_map(Step::Restart),
        ];
        prop::collection::vec(step, 0..120)
    }

    /// Takes one of the messages under way. If it `stays`, it will arrive once more.
    fn pick<T: Clone>(under_way: &mut Vec<T>, at: usize, stays: bool) -> Option<T> {
        let at = at.checked_rem(under_way.len())?;
        match stays {
            true => under_way.get(at).cloned(),
            false => Some(under_way.swap_remove(at)),
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(2_000))]

        /// Messages are lost, doubled and reordered, and brokers start again. Once requests get
        /// answers again, the copies are equal to the tables.
        #[test]
        fn copies_agree_with_the_tables_in_the_end(steps in steps()) {
            let mut tables = [table(1), table(2)];
            let mut copies = [Copies::default(), Copies::default()];
            let mut truth = [BTreeMap::new(), BTreeMap::new()];
            let (mut requests, mut pages) = (Vec::new(), Vec::new());
            for (number, step) in (3..).zip(steps) {
                match step {
                    Step::Set(of, index, state) => {
                        tables[of].set(key(index), state.clone());
                        match state {
                            Some(state) => truth[of].insert(key(index), state),
                            None => truth[of].remove(&key(index)),
                        };
                    }
                    Step::Reach(of, to, is_reached) => {
                        tables[of].set_reached(to, is_reached);
                    }
                    Step::Ask(by) => requests.push((by, copies[by].position(0))),
                    Step::Answer(at, stays) => {
                        if let Some((by, known)) = pick(&mut requests, at, stays) {
                            pages.push((by, tables[1 - by].newer_than(known)));
                        }
                    }
                    Step::Arrive(at, stays) => {
                        if let Some((by, page)) = pick(&mut pages, at, stays) {
                            copies[by].take(0, page);
                        }
                    }
                    Step::Restart(of) => {
                        tables[of] = table(number);
                        copies[of] = Copies::default();
                        truth[of].clear();
                    }
                }
            }
            for by in 0..2 {
                let table = &tables[1 - by];
                let live = truth[1 - by].len();
                prop_assert!(table.rows.len() <= live + live.max(WITHDRAWN_KEPT_MIN));
                prop_assert_eq!(table.rows.len(), table.versions.len());
                let mut asked = 0;
                while table.is_newer_than(copies[by].position(0)) {
                    let page = table.newer_than(copies[by].position(0));
                    copies[by].take(0, page);
                    asked += 1;
                    prop_assert!(asked <= 1 + 11usize.div_ceil(PAGE_LENGTH_MAX));
                }
                let copy = copies[by].by_broker.remove(&0).unwrap_or_default();
                let states: BTreeMap<_, _> = copy.states.into_iter().collect();
                prop_assert_eq!(&states, &truth[1 - by]);
                prop_assert_eq!(&copy.reached, &table.reached);
            }
        }
    }
}
