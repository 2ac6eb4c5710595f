//! The value of `leader.replication.throttled.replicas` and of its `follower` counterpart (KIP-73).

use std::sync::Arc;

/// The replicas that a topic setting names, as partition and broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ThrottledReplicas {
    #[default]
    None,
    All,
    Of(Arc<[(i32, i32)]>),
}

impl ThrottledReplicas {
    /// Reads a value that has been checked: `*`, or elements of the form `partition:broker`.
    pub fn parse(list: &[String]) -> Self {
        if list.iter().any(|element| element == "*") {
            return Self::All;
        }
        let replicas = list.iter().filter_map(|element| {
            let (partition, broker) = element.split_once(':')?;
            Some((partition.trim().parse().ok()?, broker.trim().parse().ok()?))
        });
        let replicas: Arc<[(i32, i32)]> = replicas.collect();
        match replicas.is_empty() {
            true => Self::None,
            false => Self::Of(replicas),
        }
    }

    pub fn contains(&self, partition: i32, broker: i32) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Of(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> ThrottledReplicas {
        let list: Vec<String> = text.split(',').map(str::to_owned).collect();
        ThrottledReplicas::parse(&list)
    }

    #[test]
    fn lists_name_replicas() {
        assert!(list("0:1,2:3").contains(2, 3));
        assert!(!list("0:1,2:3").contains(2, 1));
        assert!(list("*").contains(7, 7));
        assert_eq!(list(""), ThrottledReplicas::None);
    }
}
