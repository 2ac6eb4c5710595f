//! Acknowledgements. A request's acknowledgements for one partition are applied atomically.

use std::ops::Range;

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_protocol::error::ErrorCode;

use super::{SharePartition, State};
use crate::snapshot::Cause;

/// The most acknowledgement types per partition in a request: ten times the largest in-flight
/// window.
const TYPES_MAX: usize = 100_000;

/// The acknowledgement types, in the order of their wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckType {
    /// There is no record at the offset.
    Gap,
    Accept,
    Release,
    Reject,
    Renew,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    pub offsets: Range<i64>,
    pub kind: AckType,
}

impl AckType {
    pub const ALL: [Self; 5] = [
        Self::Gap,
        Self::Accept,
        Self::Release,
        Self::Reject,
        Self::Renew,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::Accept => "accept",
            Self::Release => "release",
            Self::Reject => "reject",
            Self::Renew => "renew",
        }
    }
}

/// Validates and parses a request's acknowledgement batches. Each has a first and a last offset,
/// and either one type for all offsets or one for each. `renews` is the request's `IsRenewAck`
/// (KIP-1222).
pub fn parse_acknowledgements<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    renews: bool,
) -> Result<Vec<Acknowledgement>, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let mut parsed: Vec<Acknowledgement> = Vec::new();
    let mut type_count = 0;
    for (first, last, types) in batches {
        let previous_end = parsed.last().map_or(0, |previous| previous.offsets.end);
        if first < previous_end || first > last || last == i64::MAX {
            return invalid("acknowledged offsets must ascend and must not overlap");
        }
        type_count += types.len();
        if type_count > TYPES_MAX {
            return invalid(&format!(
                "more than {TYPES_MAX} acknowledgement types for one partition"
            ));
        }
        let offsets_per_type = match types.len() {
            1 => last + 1 - first,
            count if count as i64 == last + 1 - first => 1,
            _ => return invalid("a batch needs one acknowledgement type, or one for each offset"),
        };
        let mut at = first;
        for same in types.chunk_by(|one, next| one == next) {
            let number = same.first().and_then(|it| usize::try_from(*it).ok());
            let kind = match number.and_then(|number| AckType::ALL.get(number)) {
                Some(AckType::Renew) if !renews => {
                    return invalid("a renewal needs version 2 and the flag IsRenewAck");
                }
                Some(kind) => *kind,
                None => return invalid("the acknowledgement type is unknown"),
            };
            let offsets = at..at + offsets_per_type * same.len() as i64;
            at = offsets.end;
            parsed.push(Acknowledgement { offsets, kind });
        }
    }
    Ok(parsed)
}

impl SharePartition {
    /// Applies the acknowledgements, and returns the state version that must be committed before
    /// the response. As in Kafka, offsets below the start offset succeed, whoever has finished
    /// them.
    pub fn acknowledge(
        &mut self,
        member: &str,
        own_session: i64,
        acknowledgements: &[Acknowledgement],
        now_ms: i64,
    ) -> Result<i64, Refusal> {
        for acknowledgement in acknowledgements {
            self.check(member, acknowledgement)?;
        }
        let (rules, version) = (self.rules, self.version + 1);
        for Acknowledgement { offsets, kind } in acknowledgements {
            let (mut count, mut exhausted) = (0, 0);
            for span in self.spans_mut(offsets.clone()) {
                count += span.length();
                match kind {
                    AckType::Gap | AckType::Accept => span.finish(),
                    AckType::Release => exhausted += span.release(&rules, version),
                    AckType::Reject => span.give_up(Cause::Rejected, &rules, version),
                    AckType::Renew => {
                        if let State::Acquired {
                            session,
                            deadline_ms,
                            ..
                        } = &mut span.state
                        {
                            *session = own_session.max(*session);
                            *deadline_ms = now_ms + rules.lock_duration_ms;
                        }
                    }
                }
            }
            self.counts.acknowledged[*kind as usize] += count;
            self.counts.exhausted += exhausted;
            if count > 0 && *kind != AckType::Renew {
                self.version = version;
            }
        }
        self.tidy();
        // Wait for the current version even if nothing changed: a retried request may succeed
        // because of a start offset that is not committed yet.
        let only_renews = acknowledgements.iter().all(|it| it.kind == AckType::Renew);
        Ok(match only_renews {
            true => self.committed_version,
            false => self.version,
        })
    }

    fn check(&self, holder: &str, acknowledgement: &Acknowledgement) -> Result<(), Refusal> {
        let invalid_state = |message| Err(Refusal::new(ErrorCode::InvalidRecordState, message));
        let Acknowledgement { offsets, kind } = acknowledgement;
        if offsets.end <= self.start_offset {
            return Ok(());
        }
        if offsets.end > self.end_offset() {
            let message = format!("offset {} is not acquired", offsets.end - 1);
            return match self.spans.is_empty() {
                true => invalid_state(message),
                false => Err(Refusal::new(ErrorCode::InvalidRequest, message)),
            };
        }
        let spans = self.spans_from(offsets.start).iter();
        for span in spans.take_while(|span| span.first < offsets.end) {
            if !matches!(&span.state, State::Acquired { member, .. } if **member == *holder) {
                return invalid_state(format!(
                    "this member does not hold offset {}; its lock may have expired",
                    span.first.max(offsets.start)
                ));
            }
        }
        match *kind == AckType::Renew && !self.rules.may_renew {
            true => invalid_state("share.renew.acknowledge.enable is false".to_owned()),
            false => Ok(()),
        }
    }
}
