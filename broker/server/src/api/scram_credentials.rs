//! DescribeUserScramCredentials and AlterUserScramCredentials, version 0 (KIP-554).
//!
//! Clients send salted passwords. The broker stores only what it needs to verify a login, and
//! reveals only the mechanism and the iteration count. The changes for one user are applied
//! atomically.

use std::collections::BTreeMap;

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_coordinators::group::coordinator::text;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::policy::Change;
use streamgauge_security::scram::{Credential, Hash, ITERATIONS};
use streamgauge_security::{Operation, Policy, Resource, random_bytes};

use super::kafka::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use super::kafka::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use super::kafka::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use super::kafka::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use super::{Context, told};

pub async fn describe(
    context: Context,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    if let Err(code) = context.rights.check(Operation::Describe, Resource::Cluster) {
        return response.with_error_code(code.code());
    }
    let policy = context.broker.node.policy();
    let mut times_named: BTreeMap<&str, usize> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        *times_named.entry(&user.name).or_default() += 1;
    }
    if times_named.is_empty() {
        times_named.extend(policy.users.keys().map(|user| (user.as_str(), 1)));
    }
    let results = times_named.into_iter().map(|(user, times)| {
        let found = match times {
            1 => policy.users.get(user).ok_or_else(not_found),
            _ => Err(twice()),
        };
        let (code, message) = told(&found);
        let infos = found.into_iter().flatten().map(|(hash, credential)| {
            CredentialInfo::default()
                .with_mechanism(*hash as i8)
                .with_iterations(credential.iterations.cast_signed())
        });
        DescribeUserScramCredentialsResult::default()
            .with_user(text(user))
            .with_error_code(code)
            .with_error_message(message)
            .with_credential_infos(infos.collect())
    });
    response.with_results(results.collect())
}

/// The mechanism of a credential, and its new value unless it is to be deleted.
type Wanted = (i8, Option<ScramCredentialUpsertion>);

pub async fn alter(
    context: Context,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut by_user: BTreeMap<String, Vec<Wanted>> = BTreeMap::new();
    for old in request.deletions {
        by_user
            .entry(old.name.to_string())
            .or_default()
            .push((old.mechanism, None));
    }
    for new in request.upsertions {
        by_user
            .entry(new.name.to_string())
            .or_default()
            .push((new.mechanism, Some(new)));
    }
    let users: Vec<String> = by_user.keys().cloned().collect();
    let deciding = move |policy: &Policy| {
        let outcomes = by_user
            .iter()
            .map(|(user, wanted)| decide(policy, user, wanted));
        let outcomes: Vec<_> = outcomes.collect();
        let mut changes: Vec<Change> = outcomes.iter().flatten().flatten().cloned().collect();
        if !changes.is_empty() && policy.decoy_secret.is_none() {
            changes.push(Change::DecoySecret(random_bytes()));
        }
        (changes, outcomes)
    };
    let outcomes = match context.demand(Operation::Alter, Resource::Cluster) {
        Ok(()) => context.change_policy(deciding).await,
        Err(refusal) => Err(refusal),
    };
    let outcomes = outcomes.unwrap_or_else(|refusal| vec![Err(refusal); users.len()]);
    let results = users.iter().zip(outcomes).map(|(user, outcome)| {
        let (code, message) = told(&outcome);
        AlterUserScramCredentialsResult::default()
            .with_user(text(user))
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

fn decide(policy: &Policy, user: &str, wanted: &[Wanted]) -> Result<Vec<Change>, Refusal> {
    let unacceptable = |reason| Refusal::new(ErrorCode::UnacceptableCredential, reason);
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    let mut credentials = BTreeMap::new();
    for (mechanism, new) in wanted {
        let unknown = || {
            Refusal::new(
                ErrorCode::UnsupportedSaslMechanism,
                "Unknown SCRAM mechanism",
            )
        };
        let hash = Hash::from_code(*mechanism).ok_or_else(unknown)?;
        let credential = match new {
            None if policy
                .users
                .get(user)
                .is_some_and(|has| has.contains_key(&hash)) =>
            {
                None
            }
            None => return Err(not_found()),
            Some(new) if !ITERATIONS.contains(&new.iterations.cast_unsigned()) => {
                return Err(unacceptable("Iterations must be between 4096 and 16384"));
            }
            Some(new) => Some(Credential::new(
                hash,
                &new.salt,
                new.iterations.cast_unsigned(),
                &new.salted_password,
            )),
        };
        if credentials.insert(hash, credential).is_some() {
            return Err(twice());
        }
    }
    let change = |(hash, credential)| Change::Credential {
        user: user.to_owned(),
        hash,
        credential,
    };
    Ok(credentials.into_iter().map(change).collect())
}

fn not_found() -> Refusal {
    Refusal::new(
        ErrorCode::ResourceNotFound,
        "The user has no such credential",
    )
}

fn twice() -> Refusal {
    Refusal::new(
        ErrorCode::DuplicateResource,
        "The request names the credential twice",
    )
}
