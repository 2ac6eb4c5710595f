//! The controller with the cluster's metadata, and this broker as a member of the cluster.

pub mod cluster;

pub mod controller;
