//! Lists and changes ACLs and users.

use std::collections::BTreeMap;

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use streamgauge_protocol::messages::create_acls_request::AclCreation;
use streamgauge_protocol::messages::delete_acls_request::DeleteAclsFilter;
use streamgauge_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest,
    DescribeUserScramCredentialsRequest,
};
use streamgauge_security::acl::{ANY, Acl, PatternType, Permission, ResourceType};
use streamgauge_security::scram::{Hash, ITERATIONS, salt_of};
use streamgauge_security::{Operation, Principal, Secret, random_bytes};

use super::cluster::{ANY_VERSION, Client};
use super::error::{ClientError, check};

fn text(text: &impl ToString) -> StrBytes {
    StrBytes::from_string(text.to_string())
}

fn done(what: &str, code: i16, message: Option<StrBytes>) -> Result<(), ClientError> {
    check(
        code,
        || what.to_owned(),
        message.map(|message| message.to_string()),
    )
}

impl Client {
    pub async fn list_acls(&mut self) -> Result<Vec<Acl>, ClientError> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.call_any(&request, ANY_VERSION).await?;
        done("ACLs", response.error_code, response.error_message)?;
        let acls = response.resources.iter().flat_map(|resource| {
            resource.acls.iter().map(|entry| {
                Some(Acl {
                    resource_type: ResourceType::from_code(resource.resource_type)?,
                    name: resource.resource_name.to_string(),
                    pattern_type: PatternType::from_code(resource.pattern_type)?,
                    principal: Principal::parse(&entry.principal)?,
                    host: entry.host.to_string(),
                    operation: Operation::from_code(entry.operation)?,
                    permission: Permission::from_code(entry.permission_type)?,
                })
            })
        });
        acls.collect::<Option<_>>()
            .ok_or_else(|| ClientError::Invalid {
                what: "ACLs".to_owned(),
                reason: "one is of a kind that this version does not know".to_owned(),
            })
    }

    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<(), ClientError> {
        let creations = acls.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(acl.resource_type as i8)
                .with_resource_name(text(&acl.name))
                .with_resource_pattern_type(acl.pattern_type as i8)
                .with_principal(text(&acl.principal))
                .with_host(text(&acl.host))
                .with_operation(acl.operation as i8)
                .with_permission_type(acl.permission as i8)
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());
        let mut results = self
            .call_any(&request, ANY_VERSION)
            .await?
            .results
            .into_iter();
        results.try_for_each(|result| done("ACLs", result.error_code, result.error_message))
    }

    /// Deletes the ACLs, and returns those that existed.
    pub async fn delete_acls(&mut self, acls: &[Acl]) -> Result<Vec<Acl>, ClientError> {
        let filters = acls.iter().map(|acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(acl.resource_type as i8)
                .with_resource_name_filter(Some(text(&acl.name)))
                .with_pattern_type_filter(acl.pattern_type as i8)
                .with_principal_filter(Some(text(&acl.principal)))
                .with_host_filter(Some(text(&acl.host)))
                .with_operation(acl.operation as i8)
                .with_permission_type(acl.permission as i8)
        });
        let request = DeleteAclsRequest::default().with_filters(filters.collect());
        let mut deleted = Vec::new();
        for (acl, result) in acls
            .iter()
            .zip(self.call_any(&request, ANY_VERSION).await?.filter_results)
        {
            done("ACLs", result.error_code, result.error_message)?;
            deleted.extend(result.matching_acls.first().map(|_| acl.clone()));
        }
        Ok(deleted)
    }

    /// Lists the SCRAM users, each with the hash algorithms for which it has a password.
    pub async fn list_users(&mut self) -> Result<BTreeMap<String, Vec<Hash>>, ClientError> {
        let request = DescribeUserScramCredentialsRequest::default().with_users(None);
        let response = self.call_any(&request, ANY_VERSION).await?;
        done("users", response.error_code, response.error_message)?;
        let users = response.results.iter().map(|user| {
            let hashes = user
                .credential_infos
                .iter()
                .filter_map(|info| Hash::from_code(info.mechanism));
            (user.user.to_string(), hashes.collect())
        });
        Ok(users.collect())
    }

    /// Sets a user's password for one hash, or removes it. Kafka takes one such change at a time.
    pub async fn set_password(
        &mut self,
        user: &str,
        hash: Hash,
        password: Option<&Secret>,
    ) -> Result<(), ClientError> {
        let mut request = AlterUserScramCredentialsRequest::default();
        let (salt, iterations) = (salt_of(&random_bytes()), *ITERATIONS.start());
        match password {
            None => request.deletions.push(
                ScramCredentialDeletion::default()
                    .with_name(text(&user))
                    .with_mechanism(hash as i8),
            ),
            Some(password) => request.upsertions.push(
                ScramCredentialUpsertion::default()
                    .with_name(text(&user))
                    .with_mechanism(hash as i8)
                    .with_iterations(iterations.cast_signed())
                    .with_salted_password(hash.salted(password.expose(), &salt, iterations).into())
                    .with_salt(salt.into()),
            ),
        }
        let mut results = self
            .call_any(&request, ANY_VERSION)
            .await?
            .results
            .into_iter();
        results.try_for_each(|result| done(user, result.error_code, result.error_message))
    }
}
