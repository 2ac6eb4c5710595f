//! Alerts reach people: through a webhook, a real Alertmanager and a real mail server.

mod alertmanager;
mod backfill;
mod blind;
mod built_in;
mod delivery;
mod events;
mod evidence;
mod examples;
mod failover;
mod history;
mod hook;
mod mail;
mod metrics_topic;
mod outages;
mod pager;
mod posted;
mod routes;
mod routing;
mod same_messages;
mod same_routing;
mod shop;
mod silences;
mod smtp;
mod stopped;
mod values;
mod webhook;
