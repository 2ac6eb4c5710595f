//! Reads the event times of one split of a source partition, for a time scan.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::pieces::Pieces;
use streamgauge_protocol::memory::{BUDGET, Shortage};
use streamgauge_stream::combine::time_scan::ScanSplit;

use crate::error::JobError;

pub async fn read_split(
    plan: Arc<Plan>,
    source: i32,
    mut split: ScanSplit,
    slices: Vec<Bytes>,
) -> Result<ScanSplit, JobError> {
    let unreadable = |error: &dyn std::fmt::Display| {
        JobError::Retry(format!("source partition {source}: {error}"))
    };
    for batch in slices.into_iter().flat_map(BatchIter::new) {
        let (header, batch) = batch.map_err(|error| unreadable(&error))?;
        if header.is_internal() || header.is_control() {
            continue;
        }
        let before = split.clone();
        while let Some(bytes) = add(&plan, source, &mut split, &batch)
            .await
            .map_err(|error| unreadable(&error))?
        {
            // The task holds no working memory now, so waiting for some cannot deadlock.
            let reserved = BUDGET.reserve(bytes).await;
            drop(reserved.map_err(|error| unreadable(&error))?);
            split = before.clone();
        }
    }
    Ok(split)
}

/// Adds a batch to a split. If too little working memory is free, returns the bytes that it needs.
async fn add(
    plan: &Plan,
    source: i32,
    split: &mut ScanSplit,
    batch: &Bytes,
) -> Result<Option<usize>, String> {
    let pieces = Pieces::open_waiting(batch).await;
    let pieces = pieces.map_err(|error| error.to_string())?;
    let held_bytes = pieces.reserved_bytes();
    for piece in pieces {
        let piece = piece.map_err(|error| error.to_string())?;
        match plan.reserve_for_copies(source, &piece, held_bytes) {
            Ok(_copies) => split.add(plan, &piece),
            Err(Shortage::Busy { bytes, .. }) => return Ok(Some(held_bytes + bytes)),
            // The records of a piece that exceeds the whole budget count as unreadable.
            Err(Shortage::TooLarge { .. }) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(None)
}
