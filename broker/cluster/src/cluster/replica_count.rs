//! Chooses the number of replicas of the topics that brokers create for themselves.

use super::node::Node;

impl Node {
    /// The configured number of replicas, but not more than the cluster has brokers.
    pub fn replicas_at_most(&self, configured: i16) -> i16 {
        let placement = self.controller.read(|image| self.placement(image));
        let registered = placement.brokers.len() + placement.fenced.len();
        replicas_at_most(configured, self.voters().len(), registered)
    }
}

/// Returns the replication factor for a coordinator's internal topic.
///
/// Voters count even if they have not registered yet: when a cluster is formed, the first client
/// may come before some of them. Brokers that have joined since count as well.
///
/// Two brokers get one replica: with two, all groups would stop when either broker does.
pub fn replicas_at_most(configured: i16, voters: usize, registered: usize) -> i16 {
    let brokers = match voters.max(registered) {
        2 => 1,
        brokers => i16::try_from(brokers).unwrap_or(i16::MAX),
    };
    configured.min(brokers).max(1)
}

#[cfg(test)]
mod tests {
    use super::replicas_at_most;

    #[test]
    fn brokers_that_have_joined_an_initial_voter_get_replicas_too() {
        assert_eq!(replicas_at_most(3, 1, 1), 1, "a broker alone");
        assert_eq!(replicas_at_most(3, 1, 3), 3, "one founder, two have joined");
        assert_eq!(replicas_at_most(3, 1, 2), 1, "two replicas stop together");
        assert_eq!(replicas_at_most(3, 1, 5), 3);
        assert_eq!(replicas_at_most(3, 3, 1), 3, "two founders are yet to come");
        assert_eq!(replicas_at_most(1, 3, 3), 1);
    }
}
