//! From orders to results: the whole way through the broker and its command line.

mod accounts;
mod alerts;
mod cli;
mod clocks;
mod declarations_dir;
mod example_commands;
mod examples;
mod flows;
mod full_state;
mod health;
mod history;
mod jobs;
mod life;
mod limits;
mod recipes;
mod recompute;
mod results;
mod retention;
mod rollups;
mod seed_case;
mod series;
mod sql;
mod table_readers;
mod tables;
mod timing;
