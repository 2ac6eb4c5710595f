//! A pattern over the rows of another node. A timeline looks for the matches.

use std::sync::Arc;

use super::changes::Head;
use super::{Context, Stage, state_in};
use crate::compiled::flow::split_source;
use crate::compiled::tree::{Loaded, Match};
use crate::engine::merge::operator::{Added, Due, Operator};
use crate::engine::merge::timeline::Timeline;
use crate::engine::merge::windows_operator;
use crate::windowing::accumulator::Position;
use crate::windowing::accumulator::row::RowLayout;
use crate::windowing::partial::Event;
use crate::windowing::window::WindowAssigner;

#[derive(Debug)]
pub(super) struct MatchStage {
    timeline: Timeline,
}

impl MatchStage {
    pub fn new(found: &Match) -> MatchStage {
        let unused = windows_operator(
            WindowAssigner::endless(),
            None,
            &[],
            RowLayout::new(&[], &[]),
        );
        MatchStage {
            timeline: Timeline::new(Arc::clone(&found.flow), unused),
        }
    }
}

impl Stage for MatchStage {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        // To the timeline, all rows come from its only input.
        let (_, partition) = split_source(head.position.partition);
        let event = Event {
            position: Position {
                partition,
                ..head.position
            },
            follows_gap: false,
            payload: row.bytes,
        };
        let added = self
            .timeline
            .add_event(&event, context.clock.closed_at, context);
        if let Added::Late(span) = added.map_err(|error| error.to_string())? {
            context.late(head, row, span);
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let due = Due {
            over_at: context.clock.over_at,
            and_open: false,
        };
        !self.timeline.report(due, context.clock.late_at, context)
    }

    state_in!(Operator, timeline);
}
