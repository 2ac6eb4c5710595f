//! When this broker lost its connection to each of the others.

use std::collections::BTreeMap;

pub struct Losses {
    /// A broker that has never been reached counts as lost at this time.
    started_ms: i64,
    /// The time of the loss, by broker id. `None` while that broker is connected.
    lost_ms: BTreeMap<i32, Option<i64>>,
}

impl Losses {
    pub fn new(now_ms: i64) -> Self {
        Self {
            started_ms: now_ms,
            lost_ms: BTreeMap::new(),
        }
    }

    pub fn set_reached(&mut self, broker: i32, is_reached: bool, now_ms: i64) {
        let lost_ms = self.lost_ms.entry(broker).or_insert(Some(self.started_ms));
        *lost_ms = (!is_reached).then(|| lost_ms.unwrap_or(now_ms));
    }

    /// How long `broker` has been disconnected, or 0 if it is connected.
    pub fn away_ms(&self, broker: i32, now_ms: i64) -> i64 {
        let lost_ms = self.lost_ms.get(&broker).copied();
        now_ms - lost_ms.map_or(self.started_ms, |lost_ms| lost_ms.unwrap_or(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_away_since_the_start_or_since_its_connection_was_lost() {
        let mut losses = Losses::new(100);
        assert_eq!(losses.away_ms(2, 130), 30);
        losses.set_reached(2, true, 200);
        assert_eq!(losses.away_ms(2, 300), 0);
        losses.set_reached(2, false, 400);
        losses.set_reached(2, false, 450);
        assert_eq!(losses.away_ms(2, 470), 70);
        assert_eq!(losses.away_ms(3, 470), 370);
    }
}
