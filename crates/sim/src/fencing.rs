//! History checker for fencing tokens.
//!
//! Fencing stops a holder that lost its lock without noticing. Tokens must increase from grant to
//! grant, and a resource must not accept a lower token after a higher one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A grant of one lock, or of leadership in one election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The client that received the grant.
    pub owner: String,
    /// The time of the request.
    pub call: u64,
    /// The time of the response.
    #[serde(rename = "return")]
    pub returned: u64,
    /// The fencing token.
    pub token: u64,
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Two grants carry the same token.
    Reused(Box<(Grant, Grant)>),
    /// A grant that was requested after another one had returned has a lower token.
    WentBack(Box<(Grant, Grant)>),
    /// The resource accepted the second token after the higher first one.
    Accepted(u64, u64),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reused(grants) => {
                let (one, other) = grants.as_ref();
                write!(f, "{} and {} both hold token {}", one.owner, other.owner, one.token)
            }
            Self::WentBack(grants) => {
                let (first, second) = grants.as_ref();
                let Grant { owner, token, call, .. } = second;
                write!(f, "{owner} requested at {call} and got token {token}, ")?;
                let Grant { owner, token, returned, .. } = first;
                write!(f, "after {owner} had got {token} at {returned}")
            }
            Self::Accepted(high, low) => write!(f, "token {low} was accepted after {high}"),
        }
    }
}

/// Checks the grants of one lock.
///
/// # Errors
///
/// The first two grants that contradict each other.
pub fn check_grants(grants: &[Grant]) -> Result<(), Fault> {
    let mut by_token: Vec<&Grant> = grants.iter().collect();
    by_token.sort_by_key(|grant| grant.token);
    for pair in by_token.windows(2) {
        if pair[0].token == pair[1].token {
            return Err(Fault::Reused(Box::new((pair[0].clone(), pair[1].clone()))));
        }
    }
    // In descending token order: no grant with a lower token may be requested after a higher one
    // returned.
    let mut first_to_return: Option<&Grant> = None;
    for grant in by_token.into_iter().rev() {
        if let Some(higher) = first_to_return.filter(|higher| higher.returned < grant.call) {
            return Err(Fault::WentBack(Box::new((higher.clone(), grant.clone()))));
        }
        if first_to_return.is_none_or(|other| grant.returned < other.returned) {
            first_to_return = Some(grant);
        }
    }
    Ok(())
}

/// Checks the tokens that a protected resource accepted, in order.
///
/// # Errors
///
/// The first token that is lower than its predecessor.
pub fn check_accepted(tokens: &[u64]) -> Result<(), Fault> {
    let back = tokens.windows(2).find(|pair| pair[1] < pair[0]);
    back.map_or(Ok(()), |pair| Err(Fault::Accepted(pair[0], pair[1])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(call: u64, returned: u64, token: u64) -> Grant {
        Grant { owner: format!("o{token}"), call, returned, token }
    }

    #[test]
    fn overlapping_grants_pass_in_any_order() {
        assert_eq!(check_grants(&[grant(0, 9, 7), grant(1, 8, 3), grant(10, 11, 8)]), Ok(()));
    }

    #[test]
    fn later_grant_needs_higher_token() {
        let fault = check_grants(&[grant(0, 4, 7), grant(5, 6, 3)]).unwrap_err();
        assert_eq!(fault.to_string(), "o3 requested at 5 and got token 3, after o7 had got 7 at 4");
        assert!(matches!(check_grants(&[grant(0, 4, 7), grant(5, 6, 7)]), Err(Fault::Reused(_))));
        // The conflicting grants need not have adjacent tokens.
        let far = [grant(0, 1, 9), grant(0, 100, 8), grant(2, 3, 2)];
        assert!(matches!(check_grants(&far), Err(Fault::WentBack(_))));
    }

    #[test]
    fn accepting_lower_token_is_detected() {
        assert_eq!(check_accepted(&[1, 1, 4, 4]), Ok(()));
        assert_eq!(check_accepted(&[1, 4, 3]), Err(Fault::Accepted(4, 3)));
    }
}
