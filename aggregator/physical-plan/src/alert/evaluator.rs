//! Evaluates the alert rules on the windows of one group, in order, and emits the state changes.
//!
//! A result may be revised after its evaluation. So the evaluator keeps the verdicts of the windows
//! that can still change, and replays them when a revision arrives. If an alert's state then
//! differs from the last reported one, it emits the change. It also reports an alert that should
//! have fired and has already ended, unless that rule's alert is firing. Records that were emitted
//! for earlier windows are not retracted.
//!
//! While a group is silent (has no results), most windows have the same verdicts, so the evaluator
//! skips to the next window that emits a record. After `forget_after` it drops the group's state,
//! unless an alert fires on the silence itself. That alert stays until the group has a result
//! again.

use streamgauge_aggregates::partial::LossMark;
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};

use super::baseline::{Baseline, Forecast};
use super::change::{DATA_STOPPED, State};
use super::columns::Columns;
use super::history::{History, Verdicts};
use super::record::{EvalContext, Transition, duration_text};
use super::rule::Rule;
use super::state::{AlertState, Phase, Verdict};
use super::{Rules, Visibility, simultaneous};

/// A firing alert is emitted again at this interval, for consumers that start reading later.
const REMIND_AFTER_MS: i64 = 3_600_000;

/// The most windows that are evaluated when a result precedes the group's first known window.
const EARLIER_MAX: usize = 1_000;

/// An alert state change to emit, as a record of the alert topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertRecord {
    /// The window whose evaluation caused the change.
    pub window: Window,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// The state of all rules' alerts for one group.
#[derive(Debug, Default)]
pub struct RuleEvaluator {
    /// Windows that end by this time have been evaluated; `None` before the first one.
    evaluated_to: Option<i64>,
    /// The end of the last window with a result.
    seen_to: i64,
    /// Set while the group has no results and empty windows cannot raise an alert. Its windows are
    /// then skipped until the next result, and count as having these verdicts.
    asleep: Option<Verdicts>,
    history: History,
    /// Windows that end by this time are not re-evaluated, because earlier rules evaluated them or
    /// the verdict history has reached its size limit.
    fixed_to: Option<i64>,
    /// The alert state of each rule, in rule order.
    alerts: Vec<Alert>,
    /// See [`RuleEvaluator::take_failure`]. This flag is not serialized.
    has_failed: bool,
    /// [`RuleEvaluator::save`] leaves this out, since earlier releases cannot read it.
    pub visibility: Visibility,
}

#[derive(Debug, Clone, Default)]
pub struct Alert {
    /// The state before the first window of the history.
    settled: AlertState,
    pub now: AlertState,
    /// The state in the last emitted record.
    reported: AlertState,
    reported_at_ms: i64,
    /// The learned baseline, for an anomaly rule.
    baseline: Option<Box<Baseline>>,
}

impl RuleEvaluator {
    /// The next window to evaluate even if it has no result. `None` if the group is unknown, its
    /// empty windows are being skipped, or it has expired.
    pub fn next_silent(&self, rules: &Rules) -> Option<Window> {
        let window = rules.windows.next_ending_after(self.evaluated_to?)?;
        let is_due = match (window.start() < self.known_to(rules), self.asleep) {
            (true, asleep) => asleep.is_none(),
            // The group has expired, but changed rules may have to end its firing alert.
            (false, None) => self.has_firing(),
            (false, Some(_)) => self.has_firing() && !rules.keep_silence_at(window.end()),
        };
        is_due.then_some(window)
    }

    pub fn has_firing(&self) -> bool {
        self.alerts.iter().any(|alert| alert.reported.phase.is_up())
    }

    /// The end of the last window with a result; `None` if there is none.
    pub fn seen_to(&self) -> Option<i64> {
        self.evaluated_to.map(|_| self.seen_to)
    }

    fn known_to(&self, rules: &Rules) -> i64 {
        let heard_to = self
            .seen_to
            .max(self.visibility.lost_to().unwrap_or(i64::MIN));
        heard_to.saturating_add(rules.forget_after_ms)
    }

    /// Evaluates a closed window. `result` is the group's latest result in it, as JSON. Call this
    /// in window order, and again for a window whose result is revised.
    ///
    /// All windows up to `silent_to_ms` must be closed and have no result for this group, so that
    /// the evaluator can skip to the next one that emits a record.
    pub fn evaluate(
        &mut self,
        rules: &Rules,
        group: &[u8],
        window: Window,
        result: Option<&str>,
        silent_to_ms: i64,
        emitted: &mut Vec<AlertRecord>,
    ) {
        self.evaluate_with((rules, None), group, window, result, silent_to_ms, emitted);
    }

    /// Like [`RuleEvaluator::evaluate`], but keeps the alerts of a group whose records were lost.
    pub fn evaluate_with(
        &mut self,
        (rules, losses): (&Rules, Option<&LossMark>),
        group: &[u8],
        window: Window,
        result: Option<&str>,
        mut silent_to_ms: i64,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let is_new = self.seen_to() < Some(window.end());
        let is_fixed = |fixed_to| window.end() <= fixed_to;
        if self.fixed_to.is_some_and(is_fixed) {
            return;
        }
        self.alerts.resize(rules.rules.len(), Alert::default());
        match self.evaluated_to {
            None => self.seen_to = window.end(),
            Some(_) if result.is_some() => self.seen_to = self.seen_to.max(window.end()),
            Some(_) => {}
        }
        let forecasts = self.forecasts(rules, window);
        look(
            rules,
            group,
            window,
            result,
            &forecasts,
            |context, verdicts| {
                let mut verdicts = self.for_phases(rules, verdicts);
                // Skip sessions and single rows: they have no fixed times, so cannot count as
                // missing.
                if let Some(losses) = losses
                    .filter(|_| window.end() >= self.seen_to && !rules.source.window.is_session())
                {
                    self.visibility.see(context, losses, is_new, &mut verdicts);
                    if self.visibility.lost_to().is_some() {
                        silent_to_ms = silent_to_ms.min(losses.lost_to(group).max(window.end()));
                    }
                }
                match self.evaluated_to {
                    Some(evaluated_to) if window.end() <= evaluated_to => {
                        self.reevaluate(context, verdicts, emitted);
                    }
                    _ => self.evaluate_next(context, verdicts, silent_to_ms, emitted),
                }
                self.has_failed = context.has_failure;
            },
        );
        while self.history.is_too_long(rules.has_group_time()) {
            self.settle_next(rules, i64::MAX);
            self.fixed_to = Some(self.history.begin_ms());
        }
    }

    pub(crate) fn has_evaluated(&self, window: Window) -> bool {
        self.evaluated_to >= Some(window.end())
    }

    /// True if a condition has held in a window that can still be revised, or if `fixed_to` is set.
    pub fn has_held(&self) -> bool {
        self.fixed_to.is_some() || self.history.runs().any(|(_, it)| it != it.without_holds())
    }

    /// The verdicts of a window that has been evaluated.
    pub fn verdicts(&self, window: Window) -> Verdicts {
        self.history.verdicts(window)
    }

    /// The verdicts that [`RuleEvaluator::evaluate`] would reach, without changing any state.
    pub(super) fn preview(
        &self,
        rules: &Rules,
        group: &[u8],
        window: Window,
        result: Option<&str>,
    ) -> Verdicts {
        look(
            rules,
            group,
            window,
            result,
            &self.forecasts(rules, window),
            |_, verdicts| self.for_phases(rules, verdicts),
        )
    }

    /// Adjusts each verdict to its alert's current phase. See [`Rule::verdict_in`].
    fn for_phases(&self, rules: &Rules, mut verdicts: Verdicts) -> Verdicts {
        for (at, (rule, alert)) in rules.iter().zip(&self.alerts).enumerate() {
            verdicts.set(at, rule.verdict_in(alert.now.phase, verdicts.get(at)));
        }
        verdicts
    }

    /// Fires the alerts whose conditions an early result of the still open window already decides.
    pub fn fire_early(
        &mut self,
        rules: &Rules,
        group: &[u8],
        (window, result): (Window, &str),
        now_ms: i64,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let so_far = Window::new(
            window.start(),
            now_ms.clamp(window.start() + 1, window.end()),
        );
        let Some(so_far) = so_far.filter(|_| !self.has_evaluated(window)) else {
            return;
        };
        self.alerts.resize(rules.rules.len(), Alert::default());
        look(
            rules,
            group,
            window,
            Some(result),
            &[],
            |context, verdicts| {
                for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
                    let next = alert.now.after(rule.patience, so_far, verdicts.get(at));
                    if rule.fires_early && !alert.now.phase.is_up() && next.phase.is_up() {
                        alert.now =
                            AlertState::fired(next.since_ms, next.fired_at_ms, window.end());
                        alert.report(context, rule, emitted);
                    }
                }
            },
        );
        match self.evaluated_to {
            None if self.has_firing() => {
                (self.evaluated_to, self.seen_to) = (Some(window.start()), window.start());
                self.history.begin_at(window.start());
            }
            None => self.alerts = Vec::new(),
            Some(_) => {}
        }
    }

    /// True if these verdicts on the next window would change the phase of an alert.
    pub(super) fn would_change(&self, rules: &Rules, window: Window, verdicts: Verdicts) -> bool {
        self.changed_by(rules, window, verdicts).next().is_some()
    }

    /// True if these verdicts would raise an alert whose condition also holds for an empty window.
    pub(super) fn would_raise_if_empty(
        &self,
        rules: &Rules,
        group: &[u8],
        window: Window,
        verdicts: Verdicts,
    ) -> bool {
        let holds = |verdicts: Verdicts, at| verdicts.get(at) == Verdict::Holds;
        self.changed_by(rules, window, verdicts)
            .any(|at| holds(verdicts, at) && holds(self.preview(rules, group, window, None), at))
    }

    /// The indexes of the rules whose alerts would change their phase.
    fn changed_by(
        &self,
        rules: &Rules,
        window: Window,
        verdicts: Verdicts,
    ) -> impl Iterator<Item = usize> {
        let alerts = rules.iter().zip(&self.alerts).enumerate();
        alerts.filter_map(move |(at, (rule, alert))| {
            let after = alert.now.after(rule.patience, window, verdicts.get(at));
            (after.phase != alert.reported.phase).then_some(at)
        })
    }

    /// Discards the verdicts of `from`, a window after the last result, and of all later windows.
    /// The next evaluation emits any resulting state change.
    pub(super) fn withdraw_silence(&mut self, rules: &Rules, from: Window) {
        if !self.has_evaluated(from) {
            return;
        }
        // Settled verdicts are kept, but lower `fixed_to` so that evaluation can resume at `from`.
        self.fixed_to = self.fixed_to.map(|it| it.min(from.start()));
        self.history.truncate(from.start());
        (self.evaluated_to, self.asleep) = (Some(from.start()), None);
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            alert.now = Course::of(&self.history, &rules.windows, rule, at, alert.settled).last;
        }
    }

    /// Leaves the alerts unchanged through the empty windows before the next result.
    pub(super) fn skip_silence(&mut self) {
        self.asleep = Some(Verdicts::UNKNOWN);
    }

    /// True if the alert of a rule is pending, firing or recovering.
    pub fn is_active(&self, rule: usize) -> bool {
        self.alerts
            .get(rule)
            .is_some_and(|it| it.now.phase != Phase::Inactive)
    }

    /// True if a rule failed on the last evaluated result. Clears that flag.
    pub fn take_failure(&mut self) -> bool {
        std::mem::take(&mut self.has_failed)
    }

    fn evaluate_next(
        &mut self,
        context: &EvalContext<'_>,
        verdicts: Verdicts,
        silent_to_ms: i64,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let EvalContext { rules, window, .. } = *context;
        let slept = self.asleep.take().unwrap_or(Verdicts::OVER);
        if let Some(evaluated_to) = self.evaluated_to.filter(|to| *to < window.start()) {
            self.history.push(evaluated_to, window.start(), slept);
        }
        self.history.push(window.start(), window.end(), verdicts);
        self.evaluated_to = Some(window.end());
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            alert.now = alert.now.after(rule.patience, window, verdicts.get(at));
            alert.report(context, rule, emitted);
            alert.remind(context, rule, emitted);
            alert.learn(context, rule);
        }
        if !context.is_silent {
            return;
        }
        if window.end() >= self.known_to(rules) {
            self.forget(context, verdicts, emitted);
        } else if self.visibility.lost_to().is_none() && self.can_sleep(rules, verdicts) {
            self.asleep = Some(verdicts);
        } else if rules.iter().all(|rule| !rule.reads_window) {
            self.pass_silence(rules, verdicts, silent_to_ms);
        }
    }

    /// Skips empty windows, which all have these verdicts, up to the first that emits a record.
    fn pass_silence(&mut self, rules: &Rules, verdicts: Verdicts, to_ms: i64) {
        let Some(from_ms) = self.evaluated_to else {
            return;
        };
        let windows = &rules.windows;
        // Finds the first window that ends at or after `time_ms`.
        let ending_at = |time_ms: i64| windows.next_ending_after(time_ms.saturating_sub(1));
        let forgotten = ending_at(self.known_to(rules));
        let open = windows.next_ending_after(to_ms);
        let mut stops: Vec<Window> = forgotten.into_iter().chain(open).collect();
        for (at, (rule, alert)) in rules.iter().zip(&self.alerts).enumerate() {
            let verdict = verdicts.get(at);
            let change = alert
                .now
                .next_change(rule.patience, windows, from_ms, verdict);
            let remind_at_ms = alert.reported_at_ms.saturating_add(REMIND_AFTER_MS);
            let is_up = alert.reported.phase.is_up();
            let reminder = is_up.then(|| ending_at(remind_at_ms)).flatten();
            stops.extend(change.into_iter().chain(reminder));
        }
        let stop = stops.into_iter().min();
        let Some(passed) = stop.and_then(|stop| Window::new(from_ms, stop.start())) else {
            return;
        };
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            alert.now = alert.now.after(rule.patience, passed, verdicts.get(at));
        }
        self.history.push(from_ms, passed.end(), verdicts);
        self.evaluated_to = Some(passed.end());
    }

    /// The forecasts of the rule `alert` for the windows that begin at `starts_ms`. `None` if it is
    /// not an anomaly rule.
    pub fn forecast_at(
        &self,
        rules: &Rules,
        alert: &str,
        starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        let mut known = rules.iter().zip(&self.alerts);
        let (rule, alert) = known.find(|(rule, _)| rule.alert == alert && rule.needs_forecast())?;
        let forecast = starts_ms.iter().map(|start_ms| {
            let window = Window::new(*start_ms, start_ms.saturating_add(1))?;
            alert.forecast(rule, window)
        });
        forecast.collect()
    }

    /// Each anomaly rule's forecast for a window. Empty if there is no such rule.
    fn forecasts(&self, rules: &Rules, window: Window) -> Vec<Option<Forecast>> {
        if !rules.iter().any(Rule::needs_forecast) {
            return Vec::new();
        }
        let alerts = rules.iter().zip(&self.alerts);
        alerts
            .map(|(rule, alert)| alert.forecast(rule, window))
            .collect()
    }

    /// Switches to new rules. An alert continues if a new rule has the same name and labels; all
    /// others end. Equivalent rules change nothing.
    pub fn change_rules(
        &mut self,
        rules: &Rules,
        later: &Rules,
        group: &[u8],
        emitted: &mut Vec<AlertRecord>,
    ) {
        let Some(evaluated_to) = self.evaluated_to.filter(|_| !rules.evaluate_like(later)) else {
            return;
        };
        let last = rules
            .windows
            .pane_at(evaluated_to - 1)
            .map(|pane| pane.span);
        self.visibility.change_rules(rules, later);
        let mut before = std::mem::take(&mut self.alerts);
        before.resize(rules.rules.len(), Alert::default());
        self.alerts = later
            .iter()
            .map(|rule| {
                // An old rule counts as relabelled only if no new rule has both its name and
                // labels.
                let is_relabelled = |known: &Rule| {
                    known.alert == rule.alert && !later.iter().any(|it| it.is_same_alert(known))
                };
                let known = rules.iter().position(|known| known.is_same_alert(rule));
                let known = known.or_else(|| rules.iter().position(is_relabelled));
                let Some((known, alert)) = known.and_then(|at| {
                    let alert = before.get_mut(at)?;
                    Some((rules.rules.get(at)?, alert))
                }) else {
                    return Alert::default();
                };
                let mut alert_now = alert.clone();
                match known.is_same_alert(rule) {
                    // The alert continues, so its end must not be emitted.
                    true => alert.reported = AlertState::default(),
                    // Receivers see the relabelled alert as a new one, so it is emitted anew.
                    false => alert_now.reported = AlertState::default(),
                }
                alert_now.settled = alert_now.now;
                let baseline = alert_now
                    .baseline
                    .take()
                    .filter(|_| known.text == rule.text);
                let models = known.model().zip(rule.model());
                alert_now.baseline = baseline
                    .zip(models)
                    .and_then(|(it, (from, to))| it.converted(from, to).map(Box::new));
                alert_now
            })
            .collect();
        if let Some(window) = last {
            let context = EvalContext {
                rules,
                group,
                window,
                json: None,
                row: None,
                deciding: &[],
                is_silent: true,
                has_failure: false,
                forecasts: &[],
            };
            for (rule, alert) in rules.iter().zip(&mut before) {
                alert.end(&context, rule, Some(later.end_reason(rule)), emitted);
            }
        }
        (self.history, self.asleep) = (History::default(), None);
        self.fixed_to = Some(evaluated_to);
    }

    /// True if further windows without records would change nothing.
    fn can_sleep(&self, rules: &Rules, verdicts: Verdicts) -> bool {
        let mut alerts = rules.iter().zip(&self.alerts).enumerate();
        alerts.all(|(at, (rule, alert))| {
            !rule.reads_window
                && alert.now.phase == Phase::Inactive
                && verdicts.get(at) != Verdict::Holds
        })
    }

    /// Ends the alerts of a group that has had no results for `forget_after`, except those that
    /// fire on the missing data.
    fn forget(
        &mut self,
        context: &EvalContext<'_>,
        mut verdicts: Verdicts,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let EvalContext { rules, window, .. } = *context;
        let silent_for = duration_text(rules.forget_after_ms);
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            let is_on_silence = alert.now.phase.is_up() && verdicts.get(at) == Verdict::Holds;
            if is_on_silence && rules.keep_silence_at(window.end()) {
                continue;
            }
            verdicts.set(at, Verdict::Over);
            alert.now = AlertState::default();
            let reason = format!("{DATA_STOPPED}: no results for {silent_for}");
            alert.end(context, rule, Some(reason), emitted);
        }
        if !self.has_firing() {
            *self = RuleEvaluator::default();
            return;
        }
        self.asleep = Some(verdicts);
        for alert in &mut self.alerts {
            alert.settled = alert.now;
        }
        self.history = History::default();
        self.history.begin_at(window.end());
        self.fixed_to = Some(window.end());
    }

    fn reevaluate(
        &mut self,
        context: &EvalContext<'_>,
        verdicts: Verdicts,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let EvalContext { rules, window, .. } = *context;
        let before = self.history.clone();
        let (is_new, was) = (window.end() <= before.begin_ms(), before.verdicts(window));
        let verdicts = match rules.columns.has_simultaneous_rows && !is_new {
            true => simultaneous::with_earlier(context, was, verdicts),
            false => verdicts,
        };
        match is_new {
            true if !self.begin_earlier(context, verdicts) => return,
            true => {}
            false => self.history.replace(window, verdicts),
        }
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            let is_same = !is_new && was.get(at) == verdicts.get(at);
            if is_same || alert.now.is_ahead_of(self.evaluated_to) {
                continue;
            }
            let course = |history| Course::of(history, &rules.windows, rule, at, alert.settled);
            let (old, new) = (course(&before), course(&self.history));
            alert.now = new.last;
            if !alert.reported.phase.is_up() {
                for missed in new.over.iter().filter(|over| !old.meets(over)) {
                    alert.emit(context, rule, missed.state, emitted);
                    alert.end(context, rule, None, emitted);
                }
            }
            alert.report(context, rule, emitted);
        }
        if self
            .alerts
            .iter()
            .any(|alert| alert.now.phase != Phase::Inactive)
        {
            self.asleep.take_if(|it| *it != Verdicts::UNKNOWN);
        }
    }

    /// Adds a result that precedes the group's first known window; the windows between count as
    /// empty. Returns false if there are too many of them for rules that evaluate each window.
    fn begin_earlier(&mut self, context: &EvalContext<'_>, verdicts: Verdicts) -> bool {
        let EvalContext { rules, group, .. } = *context;
        let known_ms = self.history.begin_ms();
        let reads_window = rules.iter().any(|rule| rule.reads_window);
        let mut runs = vec![(context.window, verdicts)];
        let mut from_ms = context.window.end();
        while let Some(window) = rules.windows.next_ending_after(from_ms)
            && window.end() <= known_ms
        {
            let of_silence = look(rules, group, window, None, &[], |_, verdicts| verdicts);
            // Do not fire on empty windows here: their results may be in flight, or predate the
            // rules.
            let of_silence = match rules.has_group_time() {
                true => of_silence.without_holds(),
                false => of_silence,
            };
            let span = match reads_window {
                true if runs.len() > EARLIER_MAX => return false,
                true => window,
                false => Window::new(from_ms, known_ms).unwrap_or(window),
            };
            runs.push((span, of_silence));
            from_ms = span.end();
        }
        for (span, verdicts) in runs.into_iter().rev() {
            self.history.push_front(span, verdicts);
        }
        true
    }

    /// Finalises the verdicts of the windows closed at `late_at`, which can no longer be revised.
    pub fn settle(&mut self, rules: &Rules, late_at: i64) {
        let evaluated_to = self.evaluated_to.unwrap_or(i64::MIN);
        // A window is closed at its last millisecond, which is one before its end.
        let closed_ms = late_at.saturating_add(1);
        let to_ms = match closed_ms < evaluated_to {
            true => rules.windows.next_ending_after(closed_ms),
            false => None,
        };
        let to_ms = to_ms.map_or(evaluated_to, |open| open.start());
        while self.settle_next(rules, to_ms) {}
    }

    /// Moves the oldest run of equal verdicts, up to `to_ms`, from the history into each alert's
    /// `settled` state. Returns false if there is none.
    fn settle_next(&mut self, rules: &Rules, to_ms: i64) -> bool {
        let Some((span, verdicts)) = self.history.settle_next(to_ms) else {
            return false;
        };
        for (at, (rule, alert)) in rules.iter().zip(&mut self.alerts).enumerate() {
            let (windows, verdict) = (&rules.windows, verdicts.get(at));
            let settled = alert.settled;
            alert.settled = settled.through(rule.patience, windows, span, verdict, |_, _| {});
        }
        true
    }

    /// The approximate heap usage, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let baselines = self
            .alerts
            .iter()
            .filter_map(|alert| alert.baseline.as_ref());
        let baselines: usize = baselines.map(|baseline| baseline.bytes()).sum();
        self.alerts.len() * size_of::<Alert>()
            + self.history.heap_bytes()
            + baselines
            + self.visibility.heap_bytes()
    }

    /// ```text
    /// is known u8 | if it is:
    ///   evaluated to signed | seen to signed | is fixed u8, and then up to where signed
    ///   | is asleep u8, and then the verdicts of skipped windows wide
    ///   | history | alerts: count, each: settled, now, reported: a state each, reported at signed
    ///     | the baseline
    /// ```
    pub fn save(&self, out: &mut Vec<u8>) {
        put_bool(out, self.evaluated_to.is_some());
        let Some(evaluated_to) = self.evaluated_to else {
            return;
        };
        put_signed(out, evaluated_to);
        put_signed(out, self.seen_to);
        put_bool(out, self.fixed_to.is_some());
        if let Some(fixed_to) = self.fixed_to {
            put_signed(out, fixed_to);
        }
        put_bool(out, self.asleep.is_some());
        if let Some(verdicts) = self.asleep {
            verdicts.save(out);
        }
        self.history.save(out);
        put_unsigned(out, self.alerts.len() as u64);
        self.alerts.iter().for_each(|alert| alert.save(out));
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<RuleEvaluator, CodecError> {
        if !reader.bool()? {
            return Ok(RuleEvaluator::default());
        }
        let evaluated_to = Some(reader.signed()?);
        let seen_to = reader.signed()?;
        let fixed_to = match reader.bool()? {
            true => Some(reader.signed()?),
            false => None,
        };
        let asleep = match reader.bool()? {
            true => Some(Verdicts::restore(reader)?),
            false => None,
        };
        let history = History::restore(reader)?;
        let mut alerts = Vec::new();
        for _ in 0..reader.count()? {
            alerts.push(Alert::restore(reader)?);
        }
        Ok(RuleEvaluator {
            evaluated_to,
            seen_to,
            asleep,
            history,
            fixed_to,
            alerts,
            has_failed: false,
            visibility: Visibility::default(),
        })
    }
}

/// Parses a group's result in a window, and passes it to `then` with the verdicts of the rules.
pub(super) fn look<T>(
    rules: &Rules,
    group: &[u8],
    window: Window,
    result: Option<&str>,
    forecasts: &[Option<Forecast>],
    then: impl FnOnce(&EvalContext<'_>, Verdicts) -> T,
) -> T {
    if let Some(rows) = result.filter(|_| rules.columns.has_simultaneous_rows) {
        return simultaneous::look(rules, group, window, rows, then);
    }
    let needs_zeros = result.is_none() && rules.iter().any(Rule::looks_at_silence);
    let zeros = match needs_zeros {
        true => rules.silent_result(group, rules.shown(window)),
        false => None,
    };
    let json = result.or(zeros.as_deref());
    let mut row = json.and_then(|json| rules.columns.decode(json));
    if let Some(row) = &mut row {
        Columns::add_omitted_bounds(&rules.source, rules.shown(window), row);
    }
    let of_result = row.as_mut().filter(|_| result.is_some());
    let has_failure =
        of_result.is_some_and(|row| rules.iter().any(|rule| rule.failure(row).is_some()));
    let context = EvalContext {
        rules,
        group,
        window,
        json,
        row: row.as_ref(),
        deciding: &[],
        is_silent: result.is_none(),
        has_failure,
        forecasts,
    };
    let mut verdicts = Verdicts::OVER;
    for (at, rule) in rules.iter().enumerate() {
        verdicts.set(at, rule.evaluate(context.row(rule), context.forecast(rule)));
    }
    then(&context, verdicts)
}

impl Alert {
    /// Emits the changes of state since the last call.
    pub fn report(
        &mut self,
        context: &EvalContext<'_>,
        rule: &Rule,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let (reported, now) = (self.reported.phase, self.now.phase);
        if reported == now {
            return;
        }
        // End the previous alert first, or a consumer would confuse it with the new one.
        if now == Phase::Inactive || now == Phase::Pending {
            self.end(context, rule, None, emitted);
        }
        // After a revision, an alert may already be recovering. Emit its firing record first.
        if now == Phase::Recovering && !reported.is_up() {
            let mut fired = self.now;
            fired.phase = Phase::Firing;
            self.emit(context, rule, fired, emitted);
        }
        if now != Phase::Inactive {
            self.emit(context, rule, self.now, emitted);
        }
    }

    fn forecast(&self, rule: &Rule, window: Window) -> Option<Forecast> {
        let model = rule.model()?;
        Some(model.forecast(self.baseline.as_deref(), window, rule.sensitivity()))
    }

    /// Updates the baseline. Revisions of a result are not learned.
    fn learn(&mut self, context: &EvalContext<'_>, rule: &Rule) {
        if let Some(model) = rule.model()
            && let Some(value) = rule.number(context.row(rule))
        {
            let baseline = (self.baseline).get_or_insert_with(|| Box::new(Baseline::new(model)));
            baseline.learn(model, context.window, value, rule.sensitivity());
        }
    }

    pub fn remind(
        &mut self,
        context: &EvalContext<'_>,
        rule: &Rule,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let reported_for_ms = context.window.end().saturating_sub(self.reported_at_ms);
        if self.reported.phase.is_up() && reported_for_ms >= REMIND_AFTER_MS {
            self.emit(context, rule, self.now, emitted);
        }
    }

    fn emit(
        &mut self,
        context: &EvalContext<'_>,
        rule: &Rule,
        state: AlertState,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let change = Transition {
            state: state.phase.into(),
            before: self.reported.phase.into(),
            times: state,
            reason: None,
        };
        emitted.push(context.record(rule, change));
        self.reported = state;
        self.reported_at_ms = context.window.end().max(self.reported_at_ms);
    }

    /// Emits the end of the alert, if any state of it was emitted.
    pub fn end(
        &mut self,
        context: &EvalContext<'_>,
        rule: &Rule,
        reason: Option<String>,
        emitted: &mut Vec<AlertRecord>,
    ) {
        let reported = std::mem::take(&mut self.reported);
        if reported.phase == Phase::Inactive {
            return;
        }
        let change = Transition {
            state: match reported.phase.is_up() {
                true => State::Resolved,
                false => State::Inactive,
            },
            before: reported.phase.into(),
            times: reported,
            reason,
        };
        emitted.push(context.record(rule, change));
    }

    /// See [`RuleEvaluator::save`] for the format.
    pub fn save(&self, out: &mut Vec<u8>) {
        for state in [&self.settled, &self.now, &self.reported] {
            state.save(out);
        }
        put_signed(out, self.reported_at_ms);
        Baseline::save(self.baseline.as_deref(), out);
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Alert, CodecError> {
        Ok(Alert {
            settled: AlertState::restore(reader)?,
            now: AlertState::restore(reader)?,
            reported: AlertState::restore(reader)?,
            reported_at_ms: reader.signed()?,
            baseline: Baseline::restore(reader)?.map(Box::new),
        })
    }
}

/// The outcome of replaying a verdict history for one alert.
struct Course {
    /// The completed periods in which the alert fired.
    over: Vec<Episode>,
    last: AlertState,
}

struct Episode {
    /// The state when the alert began to fire.
    state: AlertState,
    ended_at_ms: i64,
}

impl Course {
    fn of(
        history: &History,
        windows: &WindowAssigner,
        rule: &Rule,
        at: usize,
        settled: AlertState,
    ) -> Course {
        let mut over = Vec::new();
        let mut up = settled.phase.is_up().then_some(settled);
        let mut last = settled;
        for (span, verdicts) in history.runs() {
            let changed = |window: Window, now: AlertState| match now.phase.is_up() {
                true => _ = up.get_or_insert(now),
                false => over.extend(up.take().map(|state| Episode {
                    state,
                    ended_at_ms: window.end(),
                })),
            };
            last = last.through(rule.patience, windows, span, verdicts.get(at), changed);
        }
        Course { over, last }
    }

    /// True if, in this replay, the alert was firing at any time during `episode`.
    fn meets(&self, episode: &Episode) -> bool {
        let begins_at_ms = episode.state.fired_at_ms;
        let mut over = self.over.iter();
        over.any(|other| {
            other.state.fired_at_ms < episode.ended_at_ms && begins_at_ms < other.ended_at_ms
        }) || self.last.phase.is_up() && self.last.fired_at_ms < episode.ended_at_ms
    }
}
