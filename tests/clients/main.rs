//! Real clients, none of them written by us, against a broker that the tests of this file share.

mod acks;
mod admin;
mod configuration;
mod consumer_protocol;
mod dump_log;
mod java;
mod kafka_go;
mod kcat;
mod listeners;
mod mirror_maker;
mod python;
mod share;
mod share_dead_letters;
mod share_offsets;
mod tools;
mod transactions;
