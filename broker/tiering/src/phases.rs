//! Decides when tiering or a backup begins and ends, and how far to upload. No I/O or clock.

use streamgauge_config::Tiering;
use streamgauge_storage::log::remote::{Phase, RemoteLog};

const TAIL_STATES_MAX: u64 = 15;

/// What the settings ask for.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    pub tiering: Tiering,
    pub is_backed_up: bool,
    pub has_store: bool,
    /// A larger backup is uploaded anew, since compaction has removed most of it.
    pub backup_bytes_max: u64,
}

/// The phase that is to [`begin`], if any.
pub fn next_phase(old: &RemoteLog, wanted: Wanted) -> Option<Phase> {
    let tiering = wanted.tiering;
    match old.phase {
        // The controller has required remote.log.delete.on.disable, which may be gone again.
        Phase::Active if !tiering.is_enabled => Some(Phase::Deleting),
        Phase::Active if tiering.is_copy_disabled && old.extents.is_empty() => {
            Some(Phase::Deleting)
        }
        Phase::Active => None,
        _ if tiering.uploads() => Some(Phase::Active),
        Phase::Backup if !wanted.is_backed_up && wanted.has_store => Some(Phase::Deleting),
        Phase::Backup if !wanted.is_backed_up => Some(Phase::Off),
        Phase::Backup if old.size_in_bytes() <= wanted.backup_bytes_max => None,
        _ => wanted.is_backed_up.then_some(Phase::Backup),
    }
}

/// The first state of a phase, which names no objects. The log has these stable offsets.
pub fn begin(old: &RemoteLog, phase: Phase, start: i64, stable: i64, now_ms: i64) -> RemoteLog {
    // A part of a compacted log lacks keys, and is no substitute for a whole backup.
    let needs_all = phase == Phase::Backup || (phase, old.phase) == (Phase::Active, Phase::Backup);
    RemoteLog {
        phase,
        start_offset: start,
        end_offset: start,
        start_position: old.end_position,
        complete_at: if needs_all { stable } else { 0 },
        synced_ms: now_ms,
        tail: None,
        extents: Vec::new(),
        ..old.clone()
    }
}

/// Whether the state is no substitute for the last manifest yet. That includes a backup that has
/// none of the log's records: the notifier writes its state anew, and deletes what came before.
pub fn is_incomplete(remote: &RemoteLog, stable: i64) -> bool {
    let lacks_all = (remote.reach()..stable).contains(&remote.start_offset);
    remote.reach() < remote.complete_at || (remote.phase == Phase::Backup && lacks_all)
}

/// The end of the next upload. Local retention and compaction wait for the offsets below `settled`.
/// The later ones wait for the upload interval, which has passed if `is_late`.
pub fn upload_end(remote: &RemoteLog, settled: i64, stable: i64, is_late: bool) -> Option<i64> {
    let reach = remote.reach();
    if (is_late || is_incomplete(remote, stable)) && stable > reach {
        return Some(stable);
    }
    // The tail is replaced whole.
    (settled > remote.end_offset).then_some(settled.max(reach).min(stable))
}

/// Whether new records go to the store.
pub fn is_uploaded(tiering: Tiering) -> bool {
    tiering.uploads() || tiering.is_backed_up && !tiering.is_enabled
}

/// Whether the next small upload may be a tail. A tail is written again with each upload, so it is
/// made final after [`TAIL_STATES_MAX`] of them.
pub fn may_be_tail(remote: &RemoteLog) -> bool {
    let since = remote.extents.last().map_or(0, |it| it.sequence);
    remote.tail.is_none() || remote.lineage.sequence.saturating_sub(since) < TAIL_STATES_MAX
}
