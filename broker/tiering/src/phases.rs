//! Decides when tiering or a backup begins and ends, and how far to upload. No I/O or clock.

use streamgauge_config::Tiering;
use streamgauge_storage::log::remote::{Phase, RemoteLog};

const TAIL_STATES_MAX: u64 = 15;

/// The configuration that determines a partition's phase.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    pub tiering: Tiering,
    pub is_backed_up: bool,
    pub has_store: bool,
    /// A backup larger than this is uploaded again from scratch, since compaction has removed most
    /// of its records from the log.
    pub backup_bytes_max: u64,
}

/// The phase that is to [`begin`], if any.
pub fn next_phase(old: &RemoteLog, wanted: Wanted) -> Option<Phase> {
    let tiering = wanted.tiering;
    match old.phase {
        // Do not check `remote.log.delete.on.disable`: the controller required it when tiering was
        // disabled, and it may have been unset since.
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

/// Returns the first state of a phase, which has no objects. `start` and `stable` are the log start
/// offset and the last stable offset.
pub fn begin(old: &RemoteLog, phase: Phase, start: i64, stable: i64, now_ms: i64) -> RemoteLog {
    // A backup is replaced only by a complete upload, since part of a compacted log lacks keys.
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

/// Whether the state has too few records to replace the last published manifest. That includes a
/// backup with none of the log's current records, as after the alert notifier has rewritten its
/// state and deleted the earlier records.
pub fn is_incomplete(remote: &RemoteLog, stable: i64) -> bool {
    let lacks_all = (remote.reach()..stable).contains(&remote.start_offset);
    remote.reach() < remote.complete_at || (remote.phase == Phase::Backup && lacks_all)
}

/// The end offset of the next upload, if one is due. Offsets below `settled` are due at once, since
/// local retention and compaction wait for them. Later ones are due after the upload interval,
/// which has passed if `is_late`.
pub fn upload_end(remote: &RemoteLog, settled: i64, stable: i64, is_late: bool) -> Option<i64> {
    let reach = remote.reach();
    if (is_late || is_incomplete(remote, stable)) && stable > reach {
        return Some(stable);
    }
    // Upload at least to the end of the tail, since the new object replaces all of it.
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
