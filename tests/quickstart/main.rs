//! What a new user runs first, end to end: the demo, README's tour, the tutorial and the examples.

mod demo;
mod examples;
mod starters;
mod tour;
mod tutorial;
mod web_ui;
