//! What a new user runs first, end to end: the demo, README, the tutorial and the examples.

mod demo;
mod examples;
mod readme;
mod starters;
mod tutorial;
mod web_ui;
