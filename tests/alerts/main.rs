//! Alerts reach people: through a webhook, a real Alertmanager and a real mail server.

mod alertmanager;
mod blind;
mod delivery;
mod failover;
mod hook;
mod mail;
mod routes;
mod shop;
mod smtp;
mod webhook;
