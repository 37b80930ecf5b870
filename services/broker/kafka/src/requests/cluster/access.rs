//! The APIs that manage ACLs, client quotas and passwords. The tokens file takes their place.

use std::collections::BTreeSet;

use kafka::ErrorCode;
use kafka::protocol::apis::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntryResult,
};
use kafka::protocol::apis::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
};
use kafka::protocol::apis::create_acls::{
    AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use kafka::protocol::apis::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse,
};
use kafka::protocol::apis::describe_acls::DescribeAclsResponse;
use kafka::protocol::apis::describe_client_quotas::DescribeClientQuotasResponse;

/// Tools recognize `SECURITY_DISABLED`, with which Kafka responds if it has no authorizer.
const NO_ACLS: &str = "the broker has no ACLs; set the roles and prefixes of the client's token";
const NO_QUOTAS: &str = "the broker has no client quotas; set the rate limit of the client's token";
const NO_PASSWORDS: &str =
    "the broker reads credentials from its tokens file; run `quartet token new`";

pub(crate) fn describe_acls() -> DescribeAclsResponse {
    DescribeAclsResponse::default()
        .error_code(ErrorCode::SecurityDisabled.into())
        .error_message(Some(NO_ACLS.to_owned()))
}

pub(crate) fn create_acls(request: &CreateAclsRequest) -> CreateAclsResponse {
    let rejected = AclCreationResult::default()
        .error_code(ErrorCode::SecurityDisabled.into())
        .error_message(Some(NO_ACLS.to_owned()));
    CreateAclsResponse::default().results(vec![rejected; request.creations.len()])
}

pub(crate) fn delete_acls(request: &DeleteAclsRequest) -> DeleteAclsResponse {
    let rejected = DeleteAclsFilterResult::default()
        .error_code(ErrorCode::SecurityDisabled.into())
        .error_message(Some(NO_ACLS.to_owned()));
    DeleteAclsResponse::default().filter_results(vec![rejected; request.filters.len()])
}

/// No filter matches a quota.
pub(crate) fn describe_client_quotas() -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse::default().entries(Some(Vec::new()))
}

pub(crate) fn alter_client_quotas(request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let rejected = request.entries.into_iter().map(|entry| {
        EntryResult::default()
            .error_code(ErrorCode::PolicyViolation.into())
            .error_message(Some(NO_QUOTAS.to_owned()))
            .entity(entry.entity)
    });
    AlterClientQuotasResponse::default().entries(rejected.collect())
}

pub(crate) fn alter_scram_credentials(
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.into_iter().map(|deletion| deletion.name);
    let changed = request.upsertions.into_iter().map(|upsertion| upsertion.name);
    let users: BTreeSet<_> = deleted.chain(changed).collect();
    let rejected = users.into_iter().map(|user| {
        AlterUserScramCredentialsResult::default()
            .user(user)
            .error_code(ErrorCode::PolicyViolation.into())
            .error_message(Some(NO_PASSWORDS.to_owned()))
    });
    AlterUserScramCredentialsResponse::default().results(rejected.collect())
}
