//! `DescribeUserScramCredentials`: the names of the tokens that have SCRAM keys.

use std::collections::{BTreeMap, BTreeSet};

use api::auth::Role;
use kafka::ErrorCode;
use kafka::protocol::apis::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use scram::Mechanism;

use crate::client::Client;

/// The mechanisms with their numbers in the protocol.
const MECHANISMS: [(Mechanism, i8); 2] = [(Mechanism::Sha256, 1), (Mechanism::Sha512, 2)];

/// The iteration count by the number of the mechanism.
type Iterations = BTreeMap<i8, u32>;

impl Client {
    /// Describes the requested users, or all users if the request names none.
    pub(super) fn describe_scram_credentials(
        &self,
        request: DescribeUserScramCredentialsRequest,
    ) -> DescribeUserScramCredentialsResponse {
        let response = DescribeUserScramCredentialsResponse::default();
        if let Err(problem) = self.caller.may_all(Role::Admin) {
            return response
                .error_code(ErrorCode::ClusterAuthorizationFailed.into())
                .error_message(Some(problem.details().detail.clone()));
        }
        let stored = self.scram_users();
        let mut requested = BTreeSet::new();
        let mut duplicates = BTreeSet::new();
        for user in request.users.unwrap_or_default() {
            if let Some(duplicate) = requested.replace(user.name) {
                duplicates.insert(duplicate);
            }
        }
        if requested.is_empty() {
            requested.extend(stored.keys().cloned());
        }
        let mut results = Vec::new();
        for user in requested {
            let result = match stored.get(&user) {
                _ if duplicates.contains(&user) => {
                    failed(ErrorCode::DuplicateResource, "the request names this user twice")
                }
                Some(iterations) => described(iterations),
                None => {
                    failed(ErrorCode::ResourceNotFound, "no token with this name has SCRAM keys")
                }
            };
            results.push(result.user(user));
        }
        response.results(results)
    }

    fn scram_users(&self) -> BTreeMap<String, Iterations> {
        let mut users = BTreeMap::<String, Iterations>::new();
        for caller in self.server.tokens.iter().flat_map(|tokens| tokens.callers()) {
            for (mechanism, number) in MECHANISMS {
                if let Some(credential) = caller.scram_credential(mechanism) {
                    let name = caller.name().unwrap_or_default().to_owned();
                    users.entry(name).or_default().insert(number, credential.salt().iterations());
                }
            }
        }
        users
    }
}

fn described(iterations: &Iterations) -> DescribeUserScramCredentialsResult {
    let infos = iterations.iter().map(|(mechanism, count)| {
        CredentialInfo::default().mechanism(*mechanism).iterations(count.cast_signed())
    });
    DescribeUserScramCredentialsResult::default().credential_infos(infos.collect())
}

fn failed(code: ErrorCode, message: &str) -> DescribeUserScramCredentialsResult {
    DescribeUserScramCredentialsResult::default()
        .error_code(code.into())
        .error_message(Some(message.to_owned()))
}
