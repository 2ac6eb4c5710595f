//! Parses and compiles declarations, and reports all their validation errors at once.

use std::sync::Arc;

use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{
    Dashboard, Declaration, PlainTopic, Redeclare, StoredJob,
};
use streamgauge_physical_plan::alert::check_alone;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::plan::alerts::check_rules_among;
use streamgauge_sql::{
    AdHocJob, Draft, File, SCRIPT_MARGIN, declarations_of_script, name_statement,
};

/// The file name shown in a declaration's errors: `aggregation:line:column: field: reason`.
pub(crate) const FILE_NAME: &str = "aggregation";

/// Why a declaration cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileFailure {
    /// The declaration has validation errors. The text has one line for each.
    #[error("{0}")]
    Invalid(String),
    /// The alert rules cannot be compiled until a valid job writes their source topic.
    #[error("{0}")]
    NoSource(String),
}

pub(crate) fn in_lines(diagnostics: &[Diagnostic]) -> CompileFailure {
    let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    CompileFailure::Invalid(lines.join("\n"))
}

/// Everything that a file declares.
#[derive(Clone, Debug, Default)]
pub struct Documents {
    pub declarations: Vec<Declaration>,
    pub dashboards: Vec<Dashboard>,
}

impl Documents {
    /// Like [`parse_declarations`], for files that may have dashboards too.
    pub fn parse(text: &str, file_name: &str) -> Result<Documents, Vec<Diagnostic>> {
        Documents::parse_stored(&StoredJob::new(text), file_name)
    }

    pub fn parse_stored(job: &StoredJob, file_name: &str) -> Result<Documents, Vec<Diagnostic>> {
        validated(File::read(job, file_name, None)?, &job.text)
    }

    /// Like [`Documents::parse`], for files that may have plain topics too.
    pub fn parse_with_topics(
        text: &str,
        file_name: &str,
    ) -> Result<(Documents, Vec<PlainTopic>), Vec<Diagnostic>> {
        let mut topics = Vec::new();
        Ok((
            validated(
                File::read(&StoredJob::new(text), file_name, Some(&mut topics))?,
                text,
            )?,
            topics,
        ))
    }

    /// Parses an SQL script into one declaration for each topic that it inserts into. The results
    /// of a final SELECT go to `topic`.
    pub fn parse_script(
        text: &str,
        file_name: &str,
        topic: &str,
    ) -> Result<Documents, Vec<Diagnostic>> {
        let (mut documents, mut errors) = (Documents::default(), Vec::new());
        for declaration in declarations_of_script(text, topic) {
            match Documents::parse(&declaration, file_name) {
                Ok(parsed) => documents.declarations.extend(parsed.declarations),
                Err(mut found) => {
                    found.retain(|error| !errors.contains(error));
                    errors.extend(found);
                }
            }
        }
        for job in &mut documents.declarations {
            job.set_sql_margin(SCRIPT_MARGIN.0, SCRIPT_MARGIN.1);
        }
        for error in &mut errors {
            error.remove_margin(SCRIPT_MARGIN);
        }
        errors.is_empty().then_some(documents).ok_or(errors)
    }
}

/// Reads a file of one or several documents. Returns either all declarations, with valid
/// expressions, or every error.
pub fn parse_declarations(
    text: &str,
    file_name: &str,
) -> Result<Vec<Declaration>, Vec<Diagnostic>> {
    Documents::parse(text, file_name).map(|documents| documents.declarations)
}

/// Builds the declaration of an ad hoc query, and validates it each time.
#[derive(Debug)]
pub struct AdHocDeclarer(pub AdHocJob);

impl Redeclare for AdHocDeclarer {
    fn declare(self: Arc<Self>, job: &StoredJob) -> Result<Declaration, Vec<Diagnostic>> {
        let place = |mut error: Diagnostic| {
            match error.line {
                0 => (error.line, error.column) = (1, 1),
                _ => error.field.clear(),
            }
            error
        };
        let declared = validated(self.0.read(job), &self.0.written().text);
        let mut declared =
            declared.map_err(|errors| Vec::from_iter(errors.into_iter().map(place)))?;
        let job = declared.declarations.pop().ok_or_else(Vec::new)?;
        Ok(Declaration {
            ad_hoc: Some(self),
            ..job
        })
    }
}

/// Parses the jobs in a stored text, each with the plan compiled to validate it. Rules have no
/// plan.
pub(crate) fn parse_with_plans(
    job: &StoredJob,
) -> Result<Vec<(Declaration, Option<Plan>)>, Vec<Diagnostic>> {
    let mut plans = Vec::new();
    let file = File::read(job, FILE_NAME, None)?;
    let jobs = validated_by(file, &job.text, |plan| plans.push(plan))?.declarations;
    Ok(jobs.into_iter().zip(plans).collect())
}

fn validated(file: File, text: &str) -> Result<Documents, Vec<Diagnostic>> {
    validated_by(file, text, drop)
}

fn validated_by(
    mut file: File,
    text: &str,
    mut take_plan: impl FnMut(Option<Plan>),
) -> Result<Documents, Vec<Diagnostic>> {
    let mut declarations = Vec::new();
    for Draft {
        declaration,
        is_complete,
    } in file.jobs.drain(..)
    {
        match checked_plan(&declaration) {
            Ok(plan) => take_plan(plan),
            Err(mut errors) => {
                if declaration.sql.is_some() {
                    name_statement(&mut errors);
                }
                file.diagnostics.extend(errors);
            }
        }
        declarations.extend(is_complete.then_some(declaration));
    }
    for declaration in &declarations {
        let declared = |topic: &str| declarations.iter().find(|other| other.topic == topic);
        if let Err(mut errors) = check_rules_among(declaration, declared) {
            // Skip the errors that the check without the source has already reported.
            errors.retain(|error| !file.diagnostics.contains(error));
            file.diagnostics.extend(errors);
        }
    }
    match file.diagnostics.is_empty() {
        true => Ok(Documents {
            declarations,
            dashboards: file.dashboards,
        }),
        false => Err(file.into_diagnostics(text)),
    }
}

/// Validates a job by compiling it. Returns `None` for rules, whose plan needs their source.
fn checked_plan(job: &Declaration) -> Result<Option<Plan>, Vec<Diagnostic>> {
    match job.rules.is_empty() {
        true => Plan::compile(job).map(Some),
        false => check_alone(job).map(|()| None),
    }
}
