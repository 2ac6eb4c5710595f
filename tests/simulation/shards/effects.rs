//! Stands in for a pool of threads: effects run in any order, and the shard may hear of their ends
//! later and in another order.

use streamgauge_replica::shard::event::{Effect, Event};
use streamgauge_tests::random::Random;

#[derive(Default)]
pub struct UnderWay(Vec<Stage>);

enum Stage {
    Waiting(Effect),
    Ended(Event),
}

impl UnderWay {
    pub fn begin(&mut self, effect: Effect) {
        self.0.push(Stage::Waiting(effect));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Goes on with one effect. Returns the event that the shard is to get now, if any.
    pub fn step(&mut self, random: &mut Random) -> Option<Event> {
        if self.is_empty() {
            return None;
        }
        let at = random.below(self.0.len() as u64) as usize;
        match self.0.swap_remove(at) {
            Stage::Waiting(effect) if random.one_in(3) => {
                self.0.push(Stage::Ended(effect.run()));
                None
            }
            Stage::Waiting(effect) => Some(effect.run()),
            Stage::Ended(event) => Some(event),
        }
    }
}
