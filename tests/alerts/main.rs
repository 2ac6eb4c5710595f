//! Alerts reach people: through a webhook, a real Alertmanager and a real mail server.

mod alertmanager;
mod blind;
mod failover;
mod hook;
mod mail;
mod routes;
mod shop;
mod webhook;
