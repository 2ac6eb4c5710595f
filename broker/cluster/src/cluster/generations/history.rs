//! The generation history of this data directory, and the latest generation seen from each peer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_process::ids::base64;
use uuid::Uuid;

/// The number of broker runs kept. A peer that has missed them all cannot validate the directory.
const RUNS_MAX: usize = 32;

/// Identifies one saved state of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Counts the starts of the broker.
    run: u64,
    /// A random id for the run. A restored copy repeats run numbers, but with different ids.
    #[serde(with = "base64")]
    run_id: Uuid,
    /// Counts the saves within the run.
    step: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    #[serde(with = "base64")]
    directory_id: Uuid,
    generation: Generation,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The last generation of each run, the oldest first.
    runs: Vec<Generation>,
    /// The latest generation that each peer has announced, keyed by node id.
    seen: BTreeMap<i32, Seen>,
}

impl History {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Starts and returns the next generation. Announce it only after the history is durable.
    pub fn advance(&mut self, run_id: Uuid) -> Generation {
        let last = self.runs.last().copied();
        let (run, step) = match last {
            Some(last) if last.run_id == run_id => (last.run, last.step.saturating_add(1)),
            Some(last) => (last.run.saturating_add(1), 0),
            None => (1, 0),
        };
        let next = Generation { run, run_id, step };
        self.runs.retain(|known| known.run != run);
        self.runs.push(next);
        if self.runs.len() > RUNS_MAX {
            self.runs.remove(0);
        }
        next
    }

    /// Whether this directory has reached `seen`, the generation that a peer recorded for it. If
    /// not, the directory is a copy from before that generation.
    pub fn includes(&self, seen: Generation) -> bool {
        match self.runs.iter().find(|own| own.run == seen.run) {
            Some(own) => own.run_id == seen.run_id && own.step >= seen.step,
            None => self.runs.first().is_some_and(|own| own.run > seen.run),
        }
    }

    /// The latest generation that a peer has announced from that directory.
    pub fn seen(&self, peer: i32, directory_id: Uuid) -> Option<Generation> {
        let seen = self.seen.get(&peer)?;
        (seen.directory_id == directory_id).then_some(seen.generation)
    }

    pub fn forget_peers(&mut self) {
        self.seen.clear();
    }

    /// Records a peer's generation if it is newer. Returns true if it belongs to a new run.
    pub fn note(&mut self, peer: i32, directory_id: Uuid, generation: Generation) -> bool {
        let last = self.seen(peer, directory_id);
        if last.is_some_and(|last| (last.run, last.step) >= (generation.run, generation.step)) {
            return false;
        }
        let seen = Seen {
            directory_id,
            generation,
        };
        self.seen.insert(peer, seen);
        last.is_none_or(|last| last.run != generation.run)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Starts the broker once for each number, and saves that often. Returns each generation with
    /// the history that a copy would have then.
    fn live(history: &mut History, runs: &[usize]) -> Vec<(Generation, History)> {
        let mut moments = Vec::new();
        for saves in runs {
            let run_id = Uuid::new_v4();
            for _ in 0..*saves {
                moments.push((history.advance(run_id), history.clone()));
            }
        }
        moments
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        /// A restored copy is detected however long it runs.
        #[test]
        fn a_copy_includes_exactly_the_generations_from_before_it_was_taken(
            original in vec(1..4usize, 1..8),
            restored in vec(1..6usize, 0..12),
        ) {
            let moments = live(&mut History::default(), &original);
            for (taken_at, (_, copy)) in moments.iter().enumerate() {
                let mut copy = copy.clone();
                live(&mut copy, &restored);
                for (seen_at, (seen, _)) in moments.iter().enumerate() {
                    prop_assert_eq!(copy.includes(*seen), seen_at <= taken_at);
                    prop_assert!(!History::default().includes(*seen));
                }
            }
        }
    }

    #[test]
    fn a_peer_that_was_down_for_many_runs_does_not_refuse_the_directory() {
        let mut history = History::default();
        let moments = live(&mut history, &[2; 3 * RUNS_MAX]);
        assert_eq!(history.runs.len(), RUNS_MAX);
        assert!(moments.iter().all(|(seen, _)| history.includes(*seen)));
    }

    #[test]
    fn a_peer_keeps_the_latest_generation_of_the_latest_directory() {
        let moments = live(&mut History::default(), &[2, 1]);
        let (old, new) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let mut peer = History::default();
        let are_new_runs = [0, 1, 2, 1].map(|at| peer.note(7, old, moments[at].0));
        assert_eq!(are_new_runs, [true, false, true, false]);
        assert_eq!(peer.seen(7, old), Some(moments[2].0));
        assert_eq!(peer.seen(7, new), None);
        assert!(peer.note(7, new, moments[0].0));
        let text = serde_json::to_string(&peer).unwrap();
        assert_eq!(serde_json::from_str::<History>(&text).unwrap(), peer);
    }
}
