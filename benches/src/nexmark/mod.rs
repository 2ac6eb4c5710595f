//! Nexmark's events, queries and results: the parts that its test and its benchmark share.

pub mod events;
pub mod jobs;
pub mod rows;

use streamgauge::client::{Client, ClientOptions};

use crate::server::Server;

async fn connect(server: &Server) -> Client {
    let client = Client::connect(ClientOptions::new(&server.address().to_string())).await;
    client.expect("a connection")
}
