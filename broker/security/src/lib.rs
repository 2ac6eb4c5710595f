//! Authentication, authorization and quotas: types and rules, without settings, sockets or
//! metadata.
//!
//! [`sasl`] authenticates clients, with [`scram`] and [`token`]; [`subject`] does so for
//! certificates. The [`Policy`] is the part of the cluster's metadata that holds ACLs, users and
//! quotas. Handlers authorize their client's requests through [`Rights`].

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;

mod rights;

pub mod audit;
pub mod policy;

pub mod acl;
pub mod jaas;
pub mod sasl;
pub mod throttle;

mod principal;
pub mod quota;
pub mod scram;
mod secret;
pub mod subject;
pub mod token;

#[cfg(test)]
mod tests;

pub use acl::{Operation, Resource};
pub use policy::Policy;
pub use principal::{Caller, Principal};
pub use rights::{Authorizer, Rights};
pub use secret::{Secret, random_bytes};
