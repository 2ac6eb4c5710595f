//! Reads the statements of a script, and makes the plan that writes one of its targets.

use sqlparser::tokenizer::Token;

use super::catalog::{self, Namespace};
use super::clauses::{Clauses, Cursor, unsupported};
use super::connector::Sink;
use super::query::{Definition, Lowering, Named, Target, unite};
use super::settings::Settings;
use super::table::{self, TableDefinition};
use super::term::{Term, paths, split_at};
use super::{Refusal, gaps, inspection, sets, text_of_topic};
use crate::query::declaration::Text;
use crate::query::logical::{Firing, LogicalPlan, Operator, Relation, WINDOW_COLUMNS};

/// See the top of this file.
#[derive(Default)]
pub(super) struct Script<'t> {
    definitions: Vec<Definition<'t>>,
    queries: Vec<Query<'t>>,
    settings: Settings,
    statements: usize,
    /// The names with dots in all statements but DROP, once for each occurrence.
    dotted_names: Vec<String>,
}

/// A SELECT, or an INSERT INTO.
struct Query<'t> {
    terms: &'t [Term],
    /// The number of definitions before it.
    known: usize,
    target: Option<TableDefinition>,
    /// The columns after the name of the target, or else all that it has.
    columns: Vec<String>,
    /// Without such a list, also the target's metadata columns that are not VIRTUAL.
    with_metadata: Vec<String>,
    /// See [`Target::first`].
    first: Option<Clauses<'t>>,
}

impl<'t> Script<'t> {
    pub(super) fn read(terms: &'t [Term], sql: &Text) -> Result<Script<'t>, Refusal> {
        gaps::refuse_other_spellings(terms)?;
        let mut script = Script::default();
        script.settings.time_zone = terms.first().and_then(Term::zone).map(str::to_owned);
        let statements = split_at(terms, |term| term.token == Token::SemiColon);
        for statement in statements
            .iter()
            .filter(|it| !Cursor::new(it).is_at("DROP"))
        {
            let dotted = paths(statement).filter(|path| path.len() > 1);
            script
                .dotted_names
                .extend(dotted.map(|path| text_of_topic(path).text));
        }
        for statement in statements {
            let mut cursor = Cursor::new(statement);
            script.statements += usize::from(!statement.is_empty());
            for words in [
                "BEGIN STATEMENT SET",
                "EXECUTE STATEMENT SET BEGIN",
                "EXECUTE",
                "END",
            ] {
                cursor.take(words);
            }
            if cursor.peek().is_some() {
                script.add(&mut cursor)?;
            }
        }
        match script.queries.as_slice() {
            [] if script.statements == 0 => Err(Refusal::at(sql, "holds no statement")),
            [] => Err(Refusal::at(sql, "the script has no query")
                .suggest("end it with SELECT or INSERT INTO")),
            [_, second, ..] if script.queries.iter().any(|query| query.target.is_none()) => {
                let refusal = second.terms[0].refuse("a script can have only one SELECT");
                Err(refusal
                    .suggest("give each query its topic with INSERT INTO, or write UNION ALL"))
            }
            _ => Ok(script),
        }
    }

    fn add(&mut self, cursor: &mut Cursor<'t>) -> Result<(), Refusal> {
        if cursor.take("SET") {
            return self.settings.set(cursor.rest());
        }
        if let Some(word) = cursor.peek().filter(|_| cursor.take("RESET")) {
            // An earlier query must keep its settings.
            match self.queries.is_empty() {
                true => self.settings.reset(cursor.rest()),
                false => self
                    .settings
                    .warnings
                    .push(word.refuse("RESET has no effect after a query")),
            }
            return Ok(());
        }
        if cursor.take("USE") {
            return self.use_namespace(cursor);
        }
        if cursor.take("ALTER TABLE") {
            let name = table::name(&mut cursor.clone())?;
            let table = TableDefinition::altered(cursor, &self.definitions)?;
            self.redefine(&name.text, Named::Table(Box::new(table)));
            return Ok(());
        }
        if cursor.take("INSERT INTO") {
            return self.insert(cursor);
        }
        if cursor.is_at_any(&["SELECT", "WITH", "VALUES", "("]) {
            return self.add_query(cursor, None, Vec::new());
        }
        let first = cursor.next("a statement")?;
        inspection::refuse(first)?;
        cursor.take("OR REPLACE");
        cursor.take("TEMPORARY");
        cursor.take("SYSTEM");
        let kind = cursor
            .peek()
            .filter(|_| first.is_any(&["CREATE", "DROP", "ALTER", "INSERT"]));
        let is_known = |kind: &&Term| {
            first.is_any(&["CREATE", "DROP"])
                && kind.is_any(&["TABLE", "VIEW", "DATABASE", "CATALOG"])
        };
        let Some(kind) = kind.filter(is_known) else {
            let words = Vec::from_iter(
                [first]
                    .into_iter()
                    .chain(kind)
                    .map(|it| it.text().to_ascii_uppercase()),
            );
            let refusal = first.refuse(format!("{} is not supported", words.join(" ")));
            return Err(refusal.suggest(
                "a script has CREATE TABLE, CREATE VIEW and SET, and then SELECT or INSERT INTO",
            ));
        };
        cursor.at += 1;
        cursor.take(if first.is("DROP") {
            "IF EXISTS"
        } else {
            "IF NOT EXISTS"
        });
        match (
            first.is("CREATE"),
            kind.text().to_ascii_uppercase().as_str(),
        ) {
            (true, "TABLE") => self.table(cursor),
            (true, "VIEW") => self.view(cursor),
            (false, "TABLE" | "VIEW") => {
                self.redefine(&last_name(cursor)?.text, Named::Dropped);
                Ok(())
            }
            (is_created, _) => {
                let name = table::name(cursor)?;
                let has_options = cursor.rest().iter().any(|term| term.is("WITH"));
                if is_created && has_options {
                    let reason = format!(
                        "the options of '{}' are not used, and whoever can describe the topic sees \
                         them; a table that the script does not declare is the topic of its name",
                        name.text
                    );
                    self.settings.warnings.push(Refusal::at(&name, reason));
                }
                Ok(())
            }
        }
    }

    fn use_namespace(&mut self, cursor: &mut Cursor<'t>) -> Result<(), Refusal> {
        let namespace = match cursor.take("CATALOG") {
            true => Namespace::of_catalog(&last_name(cursor)?.text),
            false => Namespace::after(&self.definitions).with_database(&last_name(cursor)?.text),
        };
        self.definitions
            .push((String::new(), Named::Use(namespace)));
        Ok(())
    }

    /// A script that spells a name out again can mean a topic by the end of that name, as in
    /// `INSERT INTO clean.orders SELECT * FROM orders`. So does one that writes the table at once.
    fn define(&mut self, name: &str, named: Named<'t>, is_written: bool) {
        let key = Namespace::after(&self.definitions).key(name);
        self.definitions.push((key, named.clone()));
        if !is_written && self.dotted_names.iter().filter(|it| *it == name).count() == 1 {
            catalog::abbreviate(&mut self.definitions, name, &named);
        }
    }

    /// Does nothing if the name is not defined.
    fn redefine(&mut self, name: &str, named: Named<'t>) {
        if let Some((_, (key, _))) = catalog::find(&self.definitions, name) {
            self.definitions.push((key.clone(), named));
        }
    }

    fn table(&mut self, cursor: &mut Cursor<'t>) -> Result<(), Refusal> {
        let table = TableDefinition::read(cursor, &self.definitions)?;
        self.settings.warnings.extend(table.warnings());
        let is_written = cursor.take("AS");
        if is_written {
            self.add_query(cursor, Some(table.clone()), Vec::new())?;
        }
        let name = table.name.text.clone();
        self.define(&name, Named::Table(Box::new(table)), is_written);
        Ok(())
    }

    fn view(&mut self, cursor: &mut Cursor<'t>) -> Result<(), Refusal> {
        let (name, columns) = (table::name(cursor)?, cursor.names()?);
        if cursor.take("COMMENT") {
            cursor.next("a comment")?;
        }
        cursor.expect("AS")?;
        cursor
            .peek()
            .ok_or_else(|| cursor.refuse_end("expected SELECT"))?;
        let query = cursor.rest();
        self.define(&name.text, Named::View { query, columns }, false);
        Ok(())
    }

    /// A target that the script does not declare is the topic of its name.
    fn insert(&mut self, cursor: &mut Cursor<'t>) -> Result<(), Refusal> {
        let name = table::name(cursor)?;
        let mut target = match catalog::find(&self.definitions, &name.text) {
            Some((_, (_, Named::Table(table)))) => (**table).clone(),
            Some(_) => {
                return Err(Refusal::at(
                    &name,
                    format!("'{}' is a view, and no table", name.text),
                ));
            }
            None => TableDefinition {
                name: name.clone(),
                ..TableDefinition::default()
            },
        };
        let is_query = cursor.is_at_any(&["( SELECT", "( WITH", "( ("]);
        let mut columns = if is_query {
            Vec::new()
        } else {
            cursor.names()?
        };
        target.name = name.with_text(target.name.text);
        target.check_columns(&columns, &target.name)?;
        let mut with_metadata = Vec::new();
        if columns.is_empty() {
            columns.extend(target.physical().map(|(name, _)| name.clone()));
            let persisted = target.columns.iter().filter(|column| column.is_persisted);
            with_metadata.extend(persisted.map(|column| column.name.clone()));
        }
        if let Some(values) = cursor.peek().filter(|term| term.is("VALUES")) {
            let refusal = values.refuse("INSERT INTO … VALUES is not supported");
            return Err(
                refusal.suggest("send the records with streamgauge produce, or any Kafka client")
            );
        }
        self.add_query(cursor, Some(target), columns)?;
        if let Some(query) = self.queries.last_mut() {
            query.with_metadata = with_metadata;
        }
        Ok(())
    }

    fn add_query(
        &mut self,
        cursor: &mut Cursor<'t>,
        target: Option<TableDefinition>,
        columns: Vec<String>,
    ) -> Result<(), Refusal> {
        cursor
            .peek()
            .ok_or_else(|| cursor.refuse_end("expected SELECT"))?;
        self.queries.push(Query {
            terms: cursor.rest(),
            known: self.definitions.len(),
            target,
            columns,
            with_metadata: Vec::new(),
            first: None,
        });
        Ok(())
    }

    /// The clauses of the script, if it is one SELECT without WITH and set operations.
    pub(super) fn only_select(&self) -> Result<Option<Clauses<'t>>, Refusal> {
        let is_single = |query: &&Query<'_>| {
            query.terms[0].is("SELECT")
                && split_at(query.terms, |term| term.is_any(&sets::OPERATORS)).len() == 1
        };
        // Only a plan has settings.
        let query = self
            .queries
            .first()
            .filter(is_single)
            .filter(|_| self.settings.time_zone.is_none());
        let query = query.filter(|query| !self.has_several_statements() && query.target.is_none());
        let clauses = |it: &Query<'t>| it.first.clone().map_or_else(|| Clauses::read(it.terms), Ok);
        query.map(clauses).transpose()
    }

    pub(super) fn has_several_statements(&self) -> bool {
        self.statements > 1
    }

    /// The terms of the query, unless it has a target.
    pub(super) fn select(&self) -> Option<&'t [Term]> {
        let query = self.queries.first().filter(|query| query.target.is_none());
        query.map(|query| query.terms)
    }

    /// Replaces the query of [`Script::select`]. See [`Target::first`].
    pub(super) fn with_select(mut self, terms: &'t [Term], first: Option<Clauses<'t>>) -> Self {
        if let Some(query) = self.queries.first_mut() {
            (query.terms, query.first) = (terms, first);
        }
        self
    }

    /// See [`super::targets`].
    pub(super) fn targets(&self) -> Result<Vec<String>, Refusal> {
        let mut topics = Vec::new();
        for target in self
            .queries
            .iter()
            .filter_map(|query| query.target.as_ref())
        {
            match target.topics().as_slice() {
                [topic] if topics.contains(topic) => {}
                [topic] => topics.push(topic.clone()),
                _ => {
                    return Err(Refusal::at(
                        &target.name,
                        "the target of INSERT INTO must be a single topic",
                    ));
                }
            }
        }
        Ok(topics)
    }

    /// The plan of all queries that write this topic. `None` stands for the only one.
    pub(super) fn plan(
        &self,
        topic: Option<&str>,
        lowering: &Lowering,
    ) -> Result<(LogicalPlan, Settings), Refusal> {
        let (targets, mut settings) = (self.targets()?, self.settings.clone());
        let topic = topic.or(targets
            .first()
            .map(String::as_str)
            .filter(|_| targets.len() == 1));
        let writes = |query: &&Query<'_>| {
            query
                .target
                .as_ref()
                .is_none_or(|target| topic.is_some_and(|topic| target.topics() == [topic]))
        };
        let queries = Vec::from_iter(self.queries.iter().filter(writes));
        let Some(first) = queries.first() else {
            let reason = format!("the script writes to '{}'", targets.join("' and '"));
            let advice = "a declaration is one job: set 'topic' to its target, or apply the script as a .sql file";
            return Err(self.queries[0].terms[0].refuse(reason).suggest(advice));
        };
        settings.reports_empty = !lowering.is_bounded && gaps::has_gapfill(first.terms);
        let sink = first
            .target
            .as_ref()
            .map(TableDefinition::sink)
            .transpose()?;
        let mut plan = LogicalPlan {
            root: self.lower(lowering, &queries, true, &mut settings.warnings)?,
            key: Vec::new(),
            has_raw_key: false,
        };
        if let Some((sink, target)) = sink.zip(first.target.as_ref()) {
            settings.topic = topic.map(|topic| target.name.with_text(topic.to_owned()));
            settings.format = Some(sink.format);
            if target.physical().next().is_some() && !lowering.has_legacy_planner {
                let is_omitted = |name: &&str| first.columns.iter().all(|it| it != name);
                let bounds = WINDOW_COLUMNS[..2].iter().copied();
                settings.omitted_bounds = bounds.filter(is_omitted).collect();
            }
            if !sink.key.is_empty() && !has_key(&plan.root, &sink) {
                plan.root = self.lower(lowering, &queries, false, &mut Vec::new())?;
                if !sink.takes_upserts {
                    plan.root
                        .require_append(&target.name, "a table with 'key.fields'")?;
                }
                (plan.key, plan.has_raw_key) = (sink.key, sink.has_raw_key);
            } else if !sink.takes_upserts {
                settings
                    .warnings
                    .extend(prefer_append(&mut plan.root, &target.name));
            }
        }
        Ok((plan, settings))
    }

    fn lower(
        &self,
        initial: &Lowering,
        queries: &[&Query<'_>],
        takes_results: bool,
        warnings: &mut Vec<Refusal>,
    ) -> Result<Relation, Refusal> {
        let (mut lowering, place) = (initial.clone(), queries[0].terms[0].place());
        let parts = queries.iter().map(|query| {
            let target = Target {
                takes_results: takes_results && queries.len() == 1,
                names: &query.columns,
                first: query.first.as_ref(),
            };
            let (known, before) = (&self.definitions[..query.known], lowering.clone());
            match lowering.query(query.terms, known, target) {
                Err(_) if query.with_metadata.len() > query.columns.len() => {
                    lowering = before;
                    query.without_metadata(&mut lowering, known, warnings)
                }
                lowered => lowered,
            }
        });
        let mut root = unite(parts.collect::<Result<_, _>>()?, &place)?;
        if let Operator::Union = root.operator {
            let all = root.star(None, &place).unwrap_or_default();
            root = root.then(Operator::Project(all), &place);
        }
        root.settle()?;
        initial.supply_constants(&mut root)?;
        let target = queries.first().and_then(|query| query.target.as_ref());
        let types = target.into_iter().flat_map(TableDefinition::physical);
        let types = Vec::from_iter(types.map(|(name, kind)| (name.clone(), kind.clone())));
        if !types.is_empty() && !root.cast_to(&types, initial.has_legacy_planner) && takes_results {
            return self.lower(initial, queries, false, warnings);
        }
        initial.check_size(&root, &place).map(|()| root)
    }

    /// Each with the definitions that it sees.
    pub(super) fn queries_and_views(&self) -> Vec<(&'t [Term], &[Definition<'t>])> {
        let views = self.definitions.iter().enumerate();
        let views = views.filter_map(|(at, (_, named))| match named {
            Named::View { query, .. } => Some((*query, at)),
            _ => None,
        });
        let all = views.chain(self.queries.iter().map(|it| (it.terms, it.known)));
        Vec::from_iter(all.map(|(terms, known)| (terms, &self.definitions[..known])))
    }

    /// See [`TableDefinition::option_of_lines`].
    pub(super) fn option_of_lines(&self) -> Option<&Text> {
        self.definitions.iter().find_map(|(_, named)| match named {
            Named::Table(table) => table.option_of_lines(),
            _ => None,
        })
    }
}

impl Query<'_> {
    /// Lowers a query that has values for the metadata columns of its target, and drops those.
    fn without_metadata(
        &self,
        lowering: &mut Lowering,
        known: &[Definition<'_>],
        warnings: &mut Vec<Refusal>,
    ) -> Result<Relation, Refusal> {
        let target = Target {
            names: &self.with_metadata,
            ..Target::default()
        };
        let relation = lowering.query(self.terms, known, target)?;
        let place = relation.place.clone();
        let mut project = relation.star(None, &place).unwrap_or_default();
        for column in project
            .columns
            .extract_if(.., |it| !self.columns.contains(&it.name))
        {
            let reason = format!(
                "the metadata column '{}' is not written; its value is dropped",
                column.name
            );
            warnings.push(Refusal::at(&place, reason));
        }
        Ok(relation.then(Operator::Project(project), &place))
    }
}

/// Reads a name that ends its statement.
fn last_name(cursor: &mut Cursor<'_>) -> Result<Text, Refusal> {
    let name = table::name(cursor)?;
    cursor
        .peek()
        .map_or(Ok(name), |term| Err(unsupported(term)))
}

/// For a target without a key: deduplication waits for the watermark, so that it revises nothing.
/// Returns a warning if the rows are revised all the same.
fn prefer_append(root: &mut Relation, target: &Text) -> Option<Refusal> {
    let mut appending = root.clone();
    if appending.require_append(target, "").is_err() {
        let reason = format!(
            "'{}' has no PRIMARY KEY, but gets upserts and tombstones, since the query revises \
             its rows",
            target.text
        );
        return Some(Refusal::at(target, reason));
    }
    let is_continuous = |relation: &&Relation| matches!(&relation.operator, Operator::Rank(rank) if rank.firing == Firing::Continuous);
    if root.all().iter().any(is_continuous) {
        *root = appending;
    }
    None
}

/// True if the results of an aggregation have the key of the table anyway.
fn has_key(root: &Relation, sink: &Sink) -> bool {
    let Operator::Aggregate(aggregate) = &root.operator else {
        return false;
    };
    let is_bound =
        |name: &&String| aggregate.window.is_some() && WINDOW_COLUMNS[..2].contains(&name.as_str());
    let (bounds, groups): (Vec<_>, Vec<_>) = sink.key.iter().partition(is_bound);
    sink.takes_upserts
        && !sink.has_raw_key
        && bounds.is_empty() == aggregate.window.is_none()
        && groups.len() == aggregate.group_by.len()
        && aggregate
            .group_by
            .iter()
            .all(|column| groups.contains(&&column.name))
}
