//! Lets a late record revise the output of time-ordered operators: OVER, patterns, deduplication by
//! time, outer joins and lookups. `stream/operators/replay` evaluates them.

use super::{
    ChangelogMode, Elements, Firing, JoinBound, LogicalPlan, Operator, PlanError, Relation,
};
use crate::declaration::JoinKind;
use crate::declaration::bindings::Bindings;

impl LogicalPlan {
    /// Binds and settles the plan, and marks the operators that late records can revise. Call it
    /// instead of [`Relation::bind`] and [`Relation::settle`].
    pub fn bind_and_revise(&mut self, bindings: &Bindings) -> Result<(), PlanError> {
        // Bind all but `results` first. A table's row can be retracted at any age, so the state
        // cleanup time (floor) does not bound its revisions.
        self.root.bind(&Bindings {
            results: Default::default(),
            ..bindings.clone()
        })?;
        self.root.settle()?;
        let appends = !self.root.updates();
        self.root.revise(bindings)?;
        let all = self.root.all();
        let is_map = all.iter().all(|it| {
            use Operator::{Filter, Project, Scan, Unnest};
            matches!(it.operator, Scan(_) | Filter(_) | Project(_) | Unnest(_))
        });
        let has_revised = all.iter().any(|it| it.is_revised);
        self.has_revised_rows = appends && self.root.updates() && (has_revised || is_map);
        Ok(())
    }

    /// True if each result row gets a unique key; see `physical-plan/row_id`. With a PRIMARY KEY,
    /// the result is the latest row of each key instead.
    pub fn has_row_ids(&self) -> bool {
        self.has_revised_rows && !self.has_primary_key
    }
}

impl Relation {
    fn revise(&mut self, bindings: &Bindings) -> Result<(), PlanError> {
        for input in &mut self.inputs {
            input.revise(bindings)?;
        }
        let (internal, is_opening_row) = (self.internal_names(), self.is_opening_row());
        let is_sorted = matches!(
            self.inputs[..],
            [Relation {
                operator: Operator::Sort(_),
                ..
            }]
        );
        let input_updates = self.inputs.first().is_some_and(Relation::updates);
        let reopen = |firing: &mut Firing| {
            if *firing == Firing::Final {
                *firing = Firing::PerWindow;
            }
        };
        match &mut self.operator {
            Operator::Scan(scan) if scan.changelog == ChangelogMode::Append => {
                // Bind only the topics with job results, since topic patterns are already resolved.
                let results = Bindings {
                    results: bindings.results.clone(),
                    rows: bindings.rows.clone(),
                    ..Bindings::default()
                };
                scan.bind(&results, &self.place)?;
            }
            Operator::Aggregate(it) => reopen(&mut it.firing),
            Operator::Rank(it) => reopen(&mut it.firing),
            Operator::Over(it) if it.order_by.is_some() => it.firing.iter_mut().for_each(reopen),
            Operator::Over(_) if is_sorted => self.is_revised = true,
            Operator::Over(it) if input_updates && !it.numbers_copies() => {
                return Err(self.cannot_revise());
            }
            Operator::Over(it) if input_updates => _ = it.revise(Firing::Continuous),
            Operator::FirstSeen(_) if is_opening_row => {}
            Operator::FirstSeen(_) if is_sorted => self.is_revised = true,
            Operator::FirstSeen(it) if input_updates => {
                if it.by.iter().all(|it| internal.contains(&it.name)) {
                    self.count_duplicates();
                }
                // Keep the earliest row by event time, since the first to arrive may be retracted.
                if let Operator::FirstSeen(_) = self.operator {
                    self.sort_and_revise();
                }
            }
            Operator::Match(_) => self.sort_and_revise(),
            Operator::Join(it) => match it.bound {
                JoinBound::Interval { .. } | JoinBound::Window => {
                    self.is_revised = it.kind != JoinKind::Inner;
                }
                JoinBound::AsOfEventTime => self.is_revised = true,
                JoinBound::AsOfProcessingTime if input_updates => return Err(self.cannot_revise()),
                _ => {}
            },
            Operator::Unnest(it) if matches!(it.elements, Elements::Watermark) => {
                return Err(self.cannot_revise());
            }
            _ => {}
        }
        Ok(())
    }

    fn sort_and_revise(&mut self) {
        if !matches!(self.inputs[0].operator, Operator::Sort(_)) {
            self.insert_below(0, Operator::Sort(Vec::new()));
        }
        self.is_revised = true;
    }

    fn cannot_revise(&self) -> PlanError {
        let reason = "a late record cannot revise these rows";
        PlanError::new(&self.place, reason, "set allowed_lateness: 0s")
    }

    /// A copy of the plan with `is_revised` cleared, which describes its behaviour on ordered
    /// input.
    pub fn without_revisions(&self) -> Relation {
        Relation {
            operator: self.operator.clone(),
            inputs: Vec::from_iter(self.inputs.iter().map(Relation::without_revisions)),
            name: self.name.clone(),
            place: self.place.clone(),
            types: self.types.clone(),
            is_revised: false,
        }
    }
}
