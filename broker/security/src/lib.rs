//! Who a client is and what it may do: types and rules, without settings, sockets or metadata.
//!
//! [`sasl`] finds out who a client is, with [`scram`] and [`token`]; [`subject`] does so for
//! certificates. The [`Policy`] is the part of the cluster's metadata that holds ACLs, users and
//! quotas. Handlers ask [`Rights`] what their client may do.

pub mod acl;
pub mod audit;
pub mod jaas;
pub mod policy;
mod principal;
pub mod quota;
mod rights;
pub mod sasl;
pub mod scram;
mod secret;
pub mod subject;
pub mod throttle;
pub mod token;

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
#[cfg(test)]
mod tests;

pub use acl::{Operation, Resource};
pub use policy::Policy;
pub use principal::{Caller, Principal};
pub use rights::{Authorizer, Rights};
pub use secret::{Secret, random_bytes};
