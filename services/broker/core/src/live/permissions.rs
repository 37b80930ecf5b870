//! The authorization rules of live subjects, which all protocols share.
//!
//! | Action | Allowed if |
//! | --- | --- |
//! | Subscribe | the token has `read` or `observe` on the pattern's literal prefix |
//! | Join a queue group | the token has `read` on that prefix |
//! | Subscribe to an inbox | its ID is literal and long, and no other token has subscribed to it |
//! | Publish | the token has `write` on the subject, or has received it as a reply subject |
//! | Store through a capture | the token has `write` on the subject, or on the topic or queue |
//! | Name a reply subject | the token may publish to it, or it is an inbox that no other token owns |
//!
//! The last rule keeps a requester from using a responder to publish where it may not. The index
//! keeps wildcards from matching inboxes. The role `observe` gives neither an inbox nor a reply grant.

use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use chassis::Caller;
use chassis::problem::Problem;
use messaging::live::{INBOX_PREFIX, MIN_INBOX_ID_BYTES, inbox_id, is_inbox, literal_prefix};
use sha2::{Digest as _, Sha256};

use super::reply_grants::{GrantsByToken, ReplyGrants};

#[derive(Clone)]
pub(super) struct Permissions {
    caller: Caller,
    /// Identifies the token on all brokers. 0 without a token.
    token_id: u64,
    /// `None` if the client may publish to every subject.
    reply_grants: Option<Arc<ReplyGrants>>,
}

/// The reason why a client may publish to a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteAccess {
    Role,
    /// The client has received a request with this reply subject. The grant expires.
    ReplyGrant,
}

impl Permissions {
    pub(super) fn new(caller: Caller, grants: &GrantsByToken) -> Self {
        let may_write_all = caller.has(Role::Write) && caller.prefixes().is_empty();
        let reply_grants = caller.name().filter(|_| !may_write_all).map(|name| grants.of(name));
        Self { token_id: caller.name().map_or(0, token_id), reply_grants, caller }
    }

    pub(super) const fn token_id(&self) -> u64 {
        self.token_id
    }

    pub(super) const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the grants to which a subscription adds the reply subjects that it receives.
    pub(super) fn reply_grants(&self, pattern: &str) -> Option<&Arc<ReplyGrants>> {
        let is_passive = self.caller.reads_passively() && inbox_id(pattern.as_bytes()).is_none();
        self.reply_grants.as_ref().filter(|_| !is_passive)
    }

    pub(super) const fn may_write_all(&self) -> bool {
        self.reply_grants.is_none()
    }

    pub(super) fn check_subscribe(
        &self,
        pattern: &str,
        group: Option<&str>,
    ) -> Result<(), Problem> {
        if !self.caller.is_known() || inbox_id(pattern.as_bytes()).is_some() {
            return self.caller.may_act("subscribe to an inbox");
        }
        if group.is_some() && self.caller.reads_passively() {
            let detail = "the role `observe` cannot join a queue group, whose members take messages \
                from each other; subscribe without a group, or use a token with the role `read`";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        let prefix = literal_prefix(pattern);
        if prefix == INBOX_PREFIX {
            let detail = format!(
                "inboxes are private: the token after `{INBOX_PREFIX}` must not be a wildcard; use \
                 at least {MIN_INBOX_ID_BYTES} random characters"
            );
            return Err(Problem::new(Code::Forbidden, detail));
        }
        self.caller.may(Role::Read, prefix)
    }

    /// Fails if another token owns an inbox. A responder learns the inbox from a request, and could
    /// otherwise subscribe to all replies to that client.
    pub(super) fn check_inbox_owner(&self, owner: Option<u64>) -> Result<(), Problem> {
        if owner.is_none_or(|owner| owner == self.token_id) {
            return Ok(());
        }
        let detail = "the inbox belongs to a client with another token; use a new random inbox";
        Err(Problem::new(Code::Forbidden, detail))
    }

    pub(super) fn check_write(&self, subject: &[u8]) -> Result<WriteAccess, Problem> {
        let Some(grants) = &self.reply_grants else { return Ok(WriteAccess::Role) };
        // Tokens with the same name share their grants, even if their roles differ.
        self.caller.may_act("publish or reply")?;
        // A failed check of the role formats an error, which a reply should not pay for.
        if is_inbox(subject) && grants.contains(subject) {
            return Ok(WriteAccess::ReplyGrant);
        }
        match self.caller.may(Role::Write, subject) {
            Ok(()) => Ok(WriteAccess::Role),
            Err(_) if grants.contains(subject) => Ok(WriteAccess::ReplyGrant),
            Err(problem) => Err(problem),
        }
    }
}

fn token_id(name: &str) -> u64 {
    let digest = Sha256::digest(name);
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
