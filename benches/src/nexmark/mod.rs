//! Nexmark's events, queries and results: the parts that its test and its benchmark share.

pub mod events;
pub mod jobs;
pub mod rows;

use std::net::SocketAddr;

use streamgauge_client::{Client, ClientOptions};

use crate::server::Server;

async fn connect(server: &Server) -> Client {
    connect_to(server.address()).await
}

async fn connect_to(broker: SocketAddr) -> Client {
    let client = Client::connect(ClientOptions::new(&broker.to_string())).await;
    client.expect("a connection")
}
