//! The columns of `*`, `table.*` and `* EXCEPT (a, b)`.

use streamgauge_logical_plan::declaration::COLUMNS_MAX;
use streamgauge_logical_plan::logical::{NamedScalar, Project, Relation};
use streamgauge_logical_plan::syntax::{Item, JoinClause, Refusal, Select, Selected, Star, Word};

use super::Lowering;
use super::block::expand_all;
use super::sources::Spelling;

impl Lowering<'_> {
    pub(super) fn add_star(
        &self,
        project: &mut Project,
        star: &Star,
        input: &Relation,
        spelling: &Spelling<'_>,
    ) -> Result<(), Refusal> {
        let word = star.table.as_ref().unwrap_or(&star.word);
        let of_table = |name: Option<&str>| {
            let all = input.star_with(name, &word.place(), &self.internal);
            all.ok_or_else(|| word.refuse(format!("FROM has no table {}", word.text())))
        };
        let table = star
            .table
            .as_ref()
            .filter(|_| spelling.has_joins)
            .map(Word::name);
        let mut all = of_table(table)?;
        if table.is_none() {
            if !spelling.listed.is_empty() {
                all = Project::default();
            }
            for name in &spelling.listed {
                let own = of_table(Some(name))?;
                all.columns.extend(own.columns);
                all.rest.extend(own.rest);
            }
            all = spelling.merged.star(all, word);
        }
        for field in &star.shared {
            let column =
                NamedScalar::new(field.names().pop().unwrap_or_default(), self.scalar(field));
            let table = |it: &NamedScalar| input.inputs_of(&it.expression).ok();
            let later = all
                .columns
                .iter()
                .position(|it| !spelling.merged.has(&it.name) && table(it) > table(&column));
            all.columns
                .insert(later.unwrap_or(all.columns.len()), column);
        }
        self.exclude(&mut all, star, input, spelling)?;
        if !all.rest.is_empty() {
            if !project.rest.is_empty() && project.omitted != all.omitted {
                let reason = "the stars over topics without a schema must leave out the same names";
                return Err(star
                    .word
                    .refuse(reason)
                    .suggest("name the columns of one topic"));
            }
            project.omitted = all.omitted;
        }
        project.rest.extend(all.rest);
        for mut column in all.columns {
            column.name = free_name(project, &column.name);
            project.columns.push(column);
        }
        Ok(())
    }

    /// Removes the columns listed in `* EXCEPT` from `all`, the star's projection over `input`.
    fn exclude(
        &self,
        all: &mut Project,
        star: &Star,
        input: &Relation,
        spelling: &Spelling<'_>,
    ) -> Result<(), Refusal> {
        let known = all.columns.clone();
        for column in &star.excluded {
            let (name, is_of_all) = match column.names()[..] {
                [table, name] => (
                    name,
                    !spelling.has_joins && table == input.name && self.meaning.corrects(column),
                ),
                _ => (column.name().unwrap_or_default(), true),
            };
            let is_meant = |it: &NamedScalar| {
                it.name == name
                    && (is_of_all
                        || input.columns_of(&it.expression)
                            == input.columns_of(&self.scalar(column)))
            };
            if !known.iter().any(is_meant) && (all.rest.is_empty() || !is_of_all) {
                let refusal = column.refuse(format!("* has no column '{}'", column.text().text));
                return Err(match all.rest.is_empty() {
                    true => refusal,
                    false => refusal.suggest("name a field of a topic without its table or path"),
                });
            }
            all.columns.retain(|it| !is_meant(it));
            if !all.rest.is_empty() && is_of_all {
                all.omitted.push(name.to_owned());
            }
        }
        match all.columns.is_empty() && all.rest.is_empty() && !known.is_empty() {
            true => Err(star.word.refuse("* EXCEPT leaves no column")),
            false => Ok(()),
        }
    }

    /// In a SELECT with GROUP BY, expands each `*` over tables whose columns are known.
    pub(super) fn write_out_stars(
        &self,
        select: &mut Select,
        input: &Relation,
    ) -> Result<(), Refusal> {
        if self.is_legacy()
            || select.star().is_none()
            || select.from.joins.iter().any(JoinClause::merges_columns)
        {
            return Ok(());
        }
        // Expand aliases first: they refer to items by position, and the positions will change.
        let (scope, items) = (input.scope(), Vec::from_iter(select.items().cloned()));
        expand_all(
            select.expressions_mut().into_iter().map(|it| it.0),
            &items,
            true,
        )?;
        for selected in std::mem::take(&mut select.selected) {
            let star = match selected {
                Selected::All(star) => star,
                Selected::One(item) => {
                    select.selected.push(Selected::One(Item {
                        position: select.selected.len(),
                        ..item
                    }));
                    continue;
                }
            };
            let table = star.table.as_ref().filter(|_| scope.len() > 1);
            let tables = Vec::from_iter(
                scope
                    .iter()
                    .filter(|it| table.is_none_or(|table| table.name() == it.name)),
            );
            if tables.is_empty()
                || tables.iter().any(|it| !it.schema.is_closed)
                || !star.excluded.is_empty()
            {
                select.selected.push(Selected::All(star));
                continue;
            }
            for table in tables {
                for name in table
                    .schema
                    .columns
                    .iter()
                    .filter(|it| !self.internal.contains(it))
                {
                    let column = star.word.column_of(&table.name, name);
                    select.add_item(
                        if scope.len() == 1 {
                            column.as_field()
                        } else {
                            column
                        },
                        None,
                    );
                }
            }
            if select.selected.len() > COLUMNS_MAX {
                return Err(select
                    .word
                    .refuse(format!("SELECT has more than {COLUMNS_MAX} columns")));
            }
        }
        Ok(())
    }
}

/// Returns `name`, with a number appended as in Flink if `project` already has such a column.
pub(super) fn free_name(project: &Project, name: &str) -> String {
    let numbered = (0..).map(|number| format!("{name}{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    let is_free = |name: &String| project.columns.iter().all(|other| other.name != *name);
    names.find(is_free).unwrap_or_default()
}
