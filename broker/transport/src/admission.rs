//! Enforces the connection limits: `max.connections`, `max.connections.per.ip` and its overrides.
//!
//! Silent connections must not lock clients out. So at a limit, a new connection displaces the
//! oldest one that has not yet sent a complete request, and is refused if there is none. Clients
//! send their first request at once, so a slow client is displaced only while the broker is full.
//! On listeners with authentication, a connection can be displaced until it has logged in.
//!
//! The HTTP and inter-broker listeners follow the same rule, each with its own limit.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_config::broker::parse_connection_overrides;
use streamgauge_config::{BrokerConfig, BrokerLayers, CONNECTION_OVERRIDES, ConfigValue};
use tokio::sync::Notify;

/// The limits, and the connections that count against them. Clones share the connections.
#[derive(Clone)]
pub struct Admission {
    places: Arc<Mutex<Places>>,
    total_max: usize,
    per_ip_max: usize,
    /// Addresses with a limit of their own.
    per_ip_overrides: BTreeMap<IpAddr, usize>,
}

#[derive(Default)]
struct Places {
    total: usize,
    by_ip: HashMap<IpAddr, usize>,
    next_id: u64,
    /// Connections that have not sent a whole request yet, the oldest first.
    newcomers: BTreeMap<u64, Newcomer>,
}

struct Newcomer {
    ip: IpAddr,
    displaced: Arc<Notify>,
}

/// A connection's slot within the limits, which is released on drop.
pub struct Place {
    places: Arc<Mutex<Places>>,
    ip: IpAddr,
    id: u64,
    is_kept: bool,
    displaced: Arc<Notify>,
}

impl Admission {
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            places: Arc::default(),
            total_max: config.max_connections,
            per_ip_max: config.max_connections_per_ip,
            per_ip_overrides: config.max_connections_per_ip_overrides.clone(),
        }
    }

    /// Applies the dynamically configured limits. Open connections are not closed.
    pub fn set_limits(&mut self, layers: &BrokerLayers<'_>) {
        let number = |name| usize::try_from(layers.value(name)?.as_integer()?).ok();
        self.total_max = number("max.connections").unwrap_or(self.total_max);
        self.per_ip_max = number("max.connections.per.ip").unwrap_or(self.per_ip_max);
        self.per_ip_overrides = match layers.value(CONNECTION_OVERRIDES) {
            Some(ConfigValue::List(list)) => parse_connection_overrides(&list).unwrap_or_default(),
            _ => BTreeMap::new(),
        };
    }

    /// Allows `total_max` connections, with no limit per address.
    pub fn with_places(total_max: usize) -> Self {
        Self {
            places: Arc::default(),
            total_max,
            per_ip_max: usize::MAX,
            per_ip_overrides: BTreeMap::new(),
        }
    }

    /// Returns a slot for a new connection, or `None` if it must be refused.
    pub fn admit(&self, ip: IpAddr) -> Option<Place> {
        // Canonicalise, since a dual-stack socket reports IPv4 addresses as ::ffff:a.b.c.d.
        let ip = ip.to_canonical();
        let per_ip_max = self.per_ip_overrides.get(&ip).unwrap_or(&self.per_ip_max);
        let mut places = lock(&self.places);
        let is_ip_full = places.by_ip.get(&ip).copied().unwrap_or(0) >= *per_ip_max;
        if is_ip_full {
            places.displace_oldest(|newcomer| newcomer.ip == ip)?;
        } else if places.total >= self.total_max {
            places.displace_oldest(|_| true)?;
        }
        places.total += 1;
        *places.by_ip.entry(ip).or_default() += 1;
        let id = places.next_id;
        places.next_id += 1;
        let displaced = Arc::new(Notify::new());
        let newcomer = Newcomer {
            ip,
            displaced: Arc::clone(&displaced),
        };
        places.newcomers.insert(id, newcomer);
        Some(Place {
            places: Arc::clone(&self.places),
            ip,
            id,
            is_kept: false,
            displaced,
        })
    }
}

impl Places {
    /// Frees the slot of the oldest newcomer that `may_go` accepts, and notifies it. `None` if
    /// there is no such newcomer.
    fn displace_oldest(&mut self, may_go: impl Fn(&Newcomer) -> bool) -> Option<()> {
        let mut newcomers = self.newcomers.iter();
        let (id, _) = newcomers.find(|(_, newcomer)| may_go(newcomer))?;
        let id = *id;
        let newcomer = self.newcomers.remove(&id)?;
        self.give_back(newcomer.ip);
        newcomer.displaced.notify_one();
        Some(())
    }

    fn give_back(&mut self, ip: IpAddr) {
        self.total = self.total.saturating_sub(1);
        if let Some(from_ip) = self.by_ip.get_mut(&ip) {
            *from_ip -= 1;
            if *from_ip == 0 {
                self.by_ip.remove(&ip);
            }
        }
    }
}

impl Place {
    /// Protects the connection from displacement, once it has sent a complete request. Returns
    /// false if it has already been displaced.
    pub fn keep(&mut self) -> bool {
        if !self.is_kept {
            self.is_kept = lock(&self.places).newcomers.remove(&self.id).is_some();
        }
        self.is_kept
    }

    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Completes when a new connection has displaced this one.
    pub fn displaced(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.displaced).notified_owned()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = lock(&self.places);
        if self.is_kept || places.newcomers.remove(&self.id).is_some() {
            places.give_back(self.ip);
        }
    }
}

fn lock(places: &Mutex<Places>) -> MutexGuard<'_, Places> {
    places.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));
    const C: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 3));

    fn admission(settings: &[(&str, &str)]) -> Admission {
        let mut loader = streamgauge_config::ConfigLoader::new();
        for (key, value) in settings {
            loader.flag("--set", key, value);
        }
        Admission::new(&loader.finish("here").unwrap())
    }

    /// The place of a connection that has sent a request.
    fn client(admission: &Admission, ip: IpAddr) -> Option<Place> {
        let mut place = admission.admit(ip)?;
        assert!(place.keep());
        Some(place)
    }

    fn is_displaced(place: &Place) -> bool {
        place.displaced().now_or_never().is_some()
    }

    #[test]
    fn an_address_may_have_a_limit_of_its_own() {
        let admission = admission(&[
            ("max.connections.per.ip", "1"),
            (
                "max.connections.per.ip.overrides",
                "127.0.0.1:2,127.0.0.2:0",
            ),
        ]);
        let mapped = "::ffff:127.0.0.1".parse().unwrap();
        let _first = client(&admission, A).unwrap();
        let _second = client(&admission, mapped).unwrap();
        assert!(admission.admit(mapped).is_none());
        assert!(admission.admit(B).is_none());
        assert!(admission.admit(C).is_some());
    }

    #[test]
    fn a_place_is_given_back_when_its_connection_ends() {
        let admission = admission(&[("max.connections", "2"), ("max.connections.per.ip", "1")]);
        let first = client(&admission, A).unwrap();
        assert!(
            admission.admit(A).is_none(),
            "one connection for an address"
        );
        let _second = client(&admission, B).unwrap();
        assert!(admission.admit(C).is_none(), "two connections in all");
        drop(first);
        assert!(admission.admit(A).is_some());
    }

    #[test]
    fn a_new_connection_gets_the_place_of_the_oldest_that_has_sent_no_request() {
        let admission = admission(&[("max.connections", "3")]);
        let _client = client(&admission, A).unwrap();
        let mut silent = admission.admit(A).unwrap();
        let younger = admission.admit(A).unwrap();
        let _new = client(&admission, B).unwrap();
        assert!(is_displaced(&silent) && !is_displaced(&younger));
        assert!(!silent.keep(), "the request came too late");
        drop(silent);
        let _newer = client(&admission, B).unwrap();
        assert!(is_displaced(&younger));
        drop(younger);
        assert!(admission.admit(B).is_none(), "all have sent a request");
    }

    #[test]
    fn an_address_at_its_limit_takes_no_place_of_others() {
        let admission = admission(&[("max.connections.per.ip", "1")]);
        let other = admission.admit(A).unwrap();
        let own = admission.admit(B).unwrap();
        let _new = client(&admission, B).unwrap();
        assert!(is_displaced(&own) && !is_displaced(&other));
        assert!(admission.admit(B).is_none());
    }
}
