//! Rejects a job that spells a field in a different letter case from its records.
//!
//! An ad hoc query resolves such a name to the field, since it reads all its records. A job cannot:
//! some streams have both `p` and `P`, each in only some of their records.

use std::collections::BTreeMap;

use streamgauge_catalog::catalogue;
use streamgauge_logical_plan::declaration::Declaration;

use super::binding::may_have;
use super::preview::{fields, sampling};
use super::{QueryOptions, Session};

/// Returns the topic and error message of each job that misspells a field. Skips unreadable
/// sources.
pub async fn refusals(session: &mut Session, jobs: &[&Declaration]) -> Vec<(String, String)> {
    let (mut sampled, mut refusals) = (BTreeMap::<String, Vec<String>>::new(), Vec::new());
    let search = QueryOptions {
        newest: None,
        ..sampling(None)
    };
    for job in jobs {
        let Some(plan) = catalogue::plan(job.stored()) else {
            continue;
        };
        let sources = plan.inputs().into_iter().map(|(source, _)| source);
        for (input, source) in sources.enumerate() {
            let (topic, wanted) = (&source.topic, plan.fields(input));
            if !wanted.is_empty() && !sampled.contains_key(topic) {
                let sample = fields(session, topic, None).await.into_iter();
                let paths = sample.flat_map(|it| it.fields.fields).map(|it| it.path);
                sampled.insert(topic.clone(), paths.collect());
            }
            let present = sampled.get(topic).map_or(&[][..], Vec::as_slice);
            for path in wanted {
                let name = path.join(".");
                if let Some(meant) = in_other_case(&name, present)
                    && !may_have(session, topic, &path, &search).await
                {
                    let reason = format!(
                        "the records of '{topic}' have `{meant}`, and none has `{name}`; help: \
                         write `{meant}`, or add --force if later records will have `{name}`"
                    );
                    refusals.push((job.topic.clone(), reason));
                }
            }
        }
    }
    refusals
}

/// Finds the path in `present` that differs from `name` only in letter case. `None` if `name`
/// itself is present. The paths are quoted as in SQL.
fn in_other_case<'p>(name: &str, present: &'p [String]) -> Option<&'p String> {
    let unquoted = |path: &String| path.replace('"', "");
    let is_same = |path: &&String| unquoted(path).to_lowercase() == name.to_lowercase();
    let meant = present.iter().find(is_same);
    meant.filter(|_| present.iter().all(|it| unquoted(it) != name))
}
