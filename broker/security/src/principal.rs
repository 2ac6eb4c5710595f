//! The user on whose behalf a client acts.

use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The type of the principal that brokers use for the operator's actions. No client can have it.
const BROKER: &str = "Broker";

/// A principal, in Kafka's form `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Principal {
    pub kind: Arc<str>,
    pub name: Arc<str>,
}

impl Principal {
    /// The type of all authenticated principals.
    pub const USER: &str = "User";

    pub fn user(name: &str) -> Self {
        Self {
            kind: Arc::from(Self::USER),
            name: Arc::from(name),
        }
    }

    /// The principal of an unauthenticated client.
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    pub fn is_broker(&self) -> bool {
        &*self.kind == BROKER
    }

    /// Reads `User:alice`. The name may have further colons.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        let is_whole = !kind.is_empty() && !name.is_empty();
        is_whole.then(|| Self {
            kind: Arc::from(kind),
            name: Arc::from(name),
        })
    }
}

impl Display for Principal {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.kind, self.name)
    }
}

impl From<Principal> for String {
    fn from(principal: Principal) -> String {
        principal.to_string()
    }
}

impl TryFrom<String> for Principal {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).ok_or_else(|| format!("{text:?} is not a principal, such as User:alice"))
    }
}

/// A principal at an address, which is what ACLs authorize.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub principal: Principal,
    pub host: IpAddr,
}

impl Caller {
    /// The placeholder for a caller whose address is unknown.
    pub const NOWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    pub fn new(principal: Principal, host: IpAddr) -> Arc<Self> {
        // Convert to canonical form: dual-stack sockets report IPv4 addresses as `::ffff:a.b.c.d`.
        Arc::new(Self {
            principal,
            host: host.to_canonical(),
        })
    }

    pub fn anonymous(host: IpAddr) -> Arc<Self> {
        Self::new(Principal::anonymous(), host)
    }

    /// The broker itself, which may do everything.
    pub fn broker() -> Arc<Self> {
        let principal = Principal {
            kind: Arc::from(BROKER),
            name: Arc::from("streamgauge"),
        };
        Self::new(principal, Self::NOWHERE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_read_back() {
        for text in ["User:alice", "User:CN=a:b,O=x", "Group:ops"] {
            assert_eq!(Principal::parse(text).unwrap().to_string(), text);
        }
        for text in ["alice", ":alice", "User:", ""] {
            assert_eq!(Principal::parse(text), None, "{text}");
        }
    }
}
