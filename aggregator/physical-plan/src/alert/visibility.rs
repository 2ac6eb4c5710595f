//! Distinguishes a group whose data a rule is missing (a *blind* group) from a silent or healthy
//! one. A blind group's alert keeps its state. The causes are:
//!
//! - **Lost records.** A window is empty, and the source has lost records of the group.
//! - **Unattributed losses.** The source began to lose records of unknown groups, or those of a
//!   further sender, when this group fell silent, and still does. That may be chance, so an alert
//!   on silence fires all the same.
//! - **Missing values.** A window has records, but a column that nearly always had a value is NULL.
//!
//! The source's job reports the first kind for `RuleBlind`, and [`Coverage`] the others.

use streamgauge_aggregates::partial::LossMark;
use streamgauge_common::blindness::{Cause, NAMED_GROUPS_MAX, SLACK_MS};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Field;

use super::history::Verdicts;
use super::record::EvalContext;
use super::{Rule, RuleEvaluator, Rules, Verdict};

/// How long a group must lack data before it is reported as blind.
const BLIND_MS: i64 = Cause::NoValue.threshold().over_ms;
/// With longer windows than this, an alert on silence fires despite lost records, instead of
/// waiting for the records that `RuleBlind` needs.
const SUPPRESSED_STEP_MS_MAX: i64 = 300_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visibility {
    /// The empty windows since the group's last window with records, if any.
    silence: Option<Silence>,
    /// For each rule: how often the value that it reads was present.
    values: Vec<Presence>,
}

/// A run of empty windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Silence {
    from_ms: i64,
    /// The end of the last window with lost records.
    lost_to_ms: i64,
    /// True while lost records explain the silence, so that alerts keep their state.
    is_lost: bool,
    is_unattributed: bool,
}

/// Counts the non-empty windows in which a rule's value was present or missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Presence {
    present: u32,
    /// The number of windows without the value, up to the last window that had it.
    gaps: u32,
    /// The number of windows without the value since it was last present.
    missing: u32,
}

/// The groups that one rule can evaluate, and those for which it is blind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    present: u64,
    gaps: u64,
    /// The groups whose value has disappeared, and the groups that never had one.
    vanished: Groups,
    absent: Groups,
    unattributed: Groups,
    stalled: Groups,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Groups {
    count: usize,
    /// The keys of the first few groups, as JSON.
    named: Vec<String>,
}

fn step_ms(rules: &Rules) -> i64 {
    rules.windows.step_ms(0).unwrap_or(BLIND_MS).max(1)
}

/// True if this many windows without a value suffice to report a group as blind.
fn is_blind(rules: &Rules, windows: i64) -> bool {
    let over_ms = windows.saturating_mul(step_ms(rules));
    Cause::NoValue.is_reached(windows.max(0).unsigned_abs(), over_ms)
}

impl Silence {
    fn lost_ms(self) -> i64 {
        self.lost_to_ms.saturating_sub(self.from_ms)
    }
}

impl Presence {
    fn is_regular(self) -> bool {
        self.present > 0 && Cause::NoValue.tolerates(self.present.into(), self.gaps.into())
    }

    /// True if enough windows have had the value to establish a pattern.
    fn is_known(self) -> bool {
        u64::from(self.present) >= Cause::NoValue.threshold().successes
    }

    fn note_present(&mut self, rules: &Rules) {
        // Count neither a reported fault nor a counter's first reading as a gap, since gaps make
        // the value optional.
        let was_blind =
            self.is_regular() && self.is_known() && is_blind(rules, self.missing.into());
        let is_baseline = (self.present, self.missing) == (0, 1)
            && rules.source.functions.iter().any(|it| it.is_counter());
        if was_blind {
            *self = Presence::default();
        } else if !is_baseline {
            self.gaps = self.gaps.saturating_add(self.missing);
        }
        (self.present, self.missing) = (self.present.saturating_add(1), 0);
    }
}

impl Visibility {
    /// Sets verdicts on the group's newest window to `Unknown` where missing data makes them
    /// unreliable. `is_new` is false for a revision.
    pub(super) fn see(
        &mut self,
        context: &EvalContext<'_>,
        losses: &LossMark,
        is_new: bool,
        verdicts: &mut Verdicts,
    ) {
        let EvalContext {
            rules,
            group,
            window,
            ..
        } = *context;
        let has_zeros =
            || rules.silent_result(group, rules.shown(window)).as_deref() == context.json;
        match context.is_silent || rules.source.forget_after_ms.is_some() && has_zeros() {
            true => self.see_silence(context, losses, verdicts),
            false => self.see_result(context, losses, is_new, verdicts),
        }
    }

    /// The end of the last window with lost records; `None` unless losses explain the silence.
    pub(super) fn lost_to(&self) -> Option<i64> {
        self.silence.filter(|it| it.is_lost).map(|it| it.lost_to_ms)
    }

    fn see_result(
        &mut self,
        context: &EvalContext<'_>,
        losses: &LossMark,
        is_new: bool,
        verdicts: &mut Verdicts,
    ) {
        let rules = context.rules;
        self.silence = None;
        self.values
            .reserve_exact(rules.rules.len().saturating_sub(self.values.len()));
        self.values.resize(rules.rules.len(), Presence::default());
        for (rule, presence) in rules.iter().zip(&mut self.values) {
            if !lacks_value(rule, context) {
                if is_new || presence.missing > 0 {
                    presence.note_present(rules);
                }
                continue;
            }
            presence.missing = presence.missing.saturating_add(is_new.into());
            if losses.expecting_rules >> rule.position & 1 == 1 && presence.is_regular() {
                verdicts.set(rule.position, Verdict::Unknown);
            }
        }
    }

    /// Sets verdicts on an empty window to `Unknown` if lost records may explain the silence.
    fn see_silence(
        &mut self,
        context: &EvalContext<'_>,
        losses: &LossMark,
        verdicts: &mut Verdicts,
    ) {
        let EvalContext { rules, window, .. } = *context;
        for presence in &mut self.values {
            presence.missing = 0;
        }
        let (from_ms, step_ms) = (window.start(), window.end().saturating_sub(window.start()));
        let is_first = self.silence.is_none();
        let silence = self.silence.get_or_insert(Silence {
            from_ms,
            lost_to_ms: from_ms,
            is_lost: false,
            is_unattributed: false,
        });
        let start_ms = rules.shown(window).start();
        let before_ms = step_ms.saturating_add(rules.source.max_out_of_orderness_ms + SLACK_MS);
        let first = rules
            .windows
            .next_ending_after(silence.from_ms)
            .unwrap_or(window);
        let onset = rules.shown(first).start().saturating_sub(before_ms)
            ..first.end().saturating_add(SLACK_MS);
        let is_own = losses.groups.get(context.group) >= Some(&start_ms);
        let was_unattributed = silence.is_lost && silence.is_unattributed;
        let began_then = |from_ms: &i64| (is_first || was_unattributed) && onset.contains(from_ms);
        let has_sender = losses.senders.iter().any(|(from_ms, to_ms)| {
            // In garbled input, each record may seem to have a new sender. So a short-lived sender
            // explains only the first empty window.
            let stray_ms = rules
                .source
                .max_out_of_orderness_ms
                .saturating_add(step_ms / 2);
            let is_lasting = to_ms.saturating_sub(*from_ms) > stray_ms;
            *to_ms >= start_ms && began_then(from_ms) && (is_first || is_lasting)
        });
        let is_unattributed = losses.unattributed.iter().any(|(from_ms, to_ms)| {
            if *to_ms == LossMark::END_UNKNOWN {
                let expires_ms = from_ms.saturating_add(rules.forget_after_ms);
                return was_unattributed
                    && silence.lost_ms() > step_ms
                    && silence.from_ms <= *from_ms
                    && start_ms < expires_ms;
            }
            // Accept a later or unknown start: the same losses have one after the source restarts.
            let may_continue = *from_ms >= onset.end || *from_ms == i64::MIN;
            *to_ms >= start_ms && (began_then(from_ms) || was_unattributed && may_continue)
        });
        if is_own || is_unattributed || has_sender {
            (silence.lost_to_ms, silence.is_lost, silence.is_unattributed) =
                (window.end(), true, !is_own);
        } else {
            // Keep a lasting loss in effect for a while: a restarted source job detects it again
            // only at the next record.
            silence.is_lost &= silence.lost_ms() > step_ms
                && from_ms < silence.lost_to_ms.saturating_add(BLIND_MS);
        }
        let may_fire =
            silence.is_unattributed || !rules.has_blind_alert || step_ms > SUPPRESSED_STEP_MS_MAX;
        for rule in rules.iter().filter(|_| silence.is_lost) {
            let holds = verdicts.get(rule.position) == Verdict::Holds;
            if !(holds && (may_fire || rule.fires_without_data())) {
                verdicts.set(rule.position, Verdict::Unknown);
            }
        }
    }

    /// Keeps the counts of the rules that still read the same columns.
    pub fn change_rules(&mut self, rules: &Rules, later: &Rules) {
        if self.values.is_empty() {
            return;
        }
        let kept = later.iter().map(|rule| {
            let mut known = rules.iter().zip(&self.values);
            let same = known.find(|(it, _)| rules.columns_of(it) == later.columns_of(rule));
            same.map(|(_, presence)| *presence).unwrap_or_default()
        });
        self.values = kept.collect();
    }

    pub fn heap_bytes(&self) -> usize {
        self.values.len() * size_of::<Presence>()
    }

    /// ```text
    /// is silent u8, and then: from signed, lost to signed, is lost u8, is unattributed u8
    /// | rules: count, each: present, gaps, missing unsigned
    /// ```
    pub fn save(&self, out: &mut Vec<u8>) {
        put_bool(out, self.silence.is_some());
        if let Some(it) = self.silence {
            put_signed(out, it.from_ms);
            put_signed(out, it.lost_to_ms);
            put_bool(out, it.is_lost);
            put_bool(out, it.is_unattributed);
        }
        put_unsigned(out, self.values.len() as u64);
        for count in self
            .values
            .iter()
            .flat_map(|it| [it.present, it.gaps, it.missing])
        {
            put_unsigned(out, count.into());
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Visibility, CodecError> {
        let (mut silence, mut values) = (None, Vec::new());
        if reader.bool()? {
            silence = Some(Silence {
                from_ms: reader.signed()?,
                lost_to_ms: reader.signed()?,
                is_lost: reader.bool()?,
                is_unattributed: reader.bool()?,
            });
        }
        for _ in 0..reader.count()? {
            values.push(Presence {
                present: reader.unsigned32()?,
                gaps: reader.unsigned32()?,
                missing: reader.unsigned32()?,
            });
        }
        Ok(Visibility { silence, values })
    }
}

impl RuleEvaluator {
    /// Adds the group to the coverage of each rule. `stalled_ms` comes from the group's `Timing`.
    pub fn add_coverage(
        &self,
        rules: &Rules,
        group: &[u8],
        stalled_ms: i64,
        to: &mut Vec<Coverage>,
    ) {
        to.resize_with(rules.rules.len(), Coverage::default);
        let Visibility { silence, values } = &self.visibility;
        let lasts = |duration_ms| is_blind(rules, duration_ms / step_ms(rules));
        let unattributed = silence.filter(|it| it.is_lost && it.is_unattributed);
        for (rule, (presence, coverage)) in values.iter().zip(to).enumerate() {
            coverage.present += u64::from(presence.present);
            coverage.gaps += u64::from(presence.gaps);
            // With an active alert, even a short history suffices: the report explains why it
            // stays.
            let is_known = presence.is_known() || self.is_active(rule);
            let groups = match is_blind(rules, presence.missing.into()) {
                true if presence.is_regular() && is_known => &mut coverage.vanished,
                true if presence.present == 0 => &mut coverage.absent,
                _ if unattributed.map(Silence::lost_ms).is_some_and(lasts) => {
                    &mut coverage.unattributed
                }
                _ if lasts(stalled_ms) => &mut coverage.stalled,
                _ => continue,
            };
            groups.count += 1;
            if groups.named.len() < NAMED_GROUPS_MAX {
                groups.named.push(rules.source.group_key(group));
            }
        }
    }
}

fn lacks_value(rule: &Rule, context: &EvalContext<'_>) -> bool {
    context.of(rule).row.is_some_and(|row| {
        let is_null = |slot: &usize| matches!(row.field(*slot), Field::Value(Value::Null));
        // A `TRY_` cast in the condition can produce NULL from a column that is not NULL.
        let is_cast =
            || rule.text.to_uppercase().contains("TRY_") && !rule.expected_slots.is_empty();
        rule.is_undecided(row) && (rule.expected_slots.iter().any(is_null) || is_cast())
    })
}

impl Coverage {
    pub fn add(&mut self, other: &Coverage) {
        self.present += other.present;
        self.gaps += other.gaps;
        for (own, other) in [
            (&mut self.vanished, &other.vanished),
            (&mut self.absent, &other.absent),
            (&mut self.stalled, &other.stalled),
            (&mut self.unattributed, &other.unattributed),
        ] {
            own.count += other.count;
            own.named.extend_from_slice(&other.named);
            own.named.truncate(NAMED_GROUPS_MAX);
        }
    }

    pub fn has_values(&self) -> bool {
        self.present > 0
    }

    /// True if the value is missing so often that its absence is not a fault.
    pub fn is_optional(&self) -> bool {
        !Cause::NoValue.tolerates(self.present, self.gaps)
    }

    /// The number of groups whose value has disappeared, and the first few keys. If `had_values` is
    /// false, returns the groups that never had a value instead.
    pub fn without_values(&self, had_values: bool) -> (usize, &[String]) {
        let groups = if had_values {
            &self.vanished
        } else {
            &self.absent
        };
        (groups.count, &groups.named)
    }

    /// The number of groups whose records only revise earlier windows, and the first few keys.
    pub fn stalled(&self) -> (usize, &[String]) {
        (self.stalled.count, &self.stalled.named)
    }

    /// The number of groups silent since unattributed losses began, and the first few keys.
    pub fn without_results(&self) -> (usize, &[String]) {
        (self.unattributed.count, &self.unattributed.named)
    }
}
