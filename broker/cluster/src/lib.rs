//! The controller with the cluster's metadata, and this broker as a member of the cluster.

pub mod built_in_alert;
pub mod cluster;

pub mod controller;
