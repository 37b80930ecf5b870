//! The reply subjects that a token has received, and to which it may therefore publish.
//!
//! The grants of a token are two generations of keyed hashes. A new generation replaces the older
//! one after [`GENERATION_TIME`] or [`GENERATION_SIZE`] requests, so a request needs no clock.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mutex::Mutex;

use super::Hub;

/// A token may answer a request for at least this time, unless it receives too many others.
const GENERATION_TIME: Duration = Duration::from_secs(600);

/// A token may answer at least this many of its latest requests. Two generations take 2.4 MB.
const GENERATION_SIZE: usize = 100_000;

/// Timeout of asking the other brokers for a grant.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The grants of the tokens that have a client on this broker, or have had one recently.
#[derive(Default)]
pub(super) struct GrantsByToken(Mutex<HashMap<String, Arc<ReplyGrants>>>);

/// The grants of one token, which all its clients on this broker share.
#[derive(Default)]
pub(super) struct ReplyGrants {
    hasher: RandomState,
    generations: Mutex<Generations>,
}

#[derive(Default)]
struct Generations {
    current: HashSet<u64>,
    previous: HashSet<u64>,
}

impl Generations {
    fn rotate(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}

impl ReplyGrants {
    pub(super) fn insert(&self, subject: &[u8]) {
        let hash = self.hasher.hash_one(subject);
        let mut generations = self.generations.lock();
        if generations.current.len() >= GENERATION_SIZE {
            generations.rotate();
        }
        generations.current.insert(hash);
    }

    pub(super) fn contains(&self, subject: &[u8]) -> bool {
        let hash = self.hasher.hash_one(subject);
        let generations = self.generations.lock();
        generations.current.contains(&hash) || generations.previous.contains(&hash)
    }
}

impl GrantsByToken {
    pub(super) fn of(&self, token: &str) -> Arc<ReplyGrants> {
        self.0.lock().entry(token.to_owned()).or_default().clone()
    }

    /// Drops old grants, and the tokens without grants and clients. It never returns.
    pub(super) async fn expire(&self) {
        loop {
            tokio::time::sleep(GENERATION_TIME).await;
            self.rotate();
        }
    }

    fn rotate(&self) {
        self.0.lock().retain(|_, grants| {
            let mut generations = grants.generations.lock();
            generations.rotate();
            !generations.previous.is_empty() || Arc::strong_count(grants) > 1
        });
    }
}

impl Hub {
    /// Answers another broker's [query](super::Link::has_reply_grant).
    pub(super) fn has_reply_grant(&self, token: &str, subject: &[u8]) -> bool {
        let grants = self.reply_grants.0.lock().get(token).cloned();
        grants.is_some_and(|grants| grants.contains(subject))
    }

    /// Returns true if `token` has received the reply subject on any linked broker. A REST responder
    /// reads on one connection and replies on another, which a load balancer may send to any broker.
    pub(super) async fn peer_has_reply_grant(&self, token: &str, subject: &[u8]) -> bool {
        let links = self.table().links().to_vec();
        let mut queries = FuturesUnordered::new();
        for attached in links {
            queries.push(attached.link.has_reply_grant(token, subject));
        }
        let any_grant = async move {
            while let Some(is_granted) = queries.next().await {
                if is_granted {
                    return true;
                }
            }
            false
        };
        tokio::time::timeout(QUERY_TIMEOUT, any_grant).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_survives_one_generation_of_requests_and_not_two() {
        let grants = ReplyGrants::default();
        let fill = |generation: usize| {
            for number in generation * GENERATION_SIZE..(generation + 1) * GENERATION_SIZE {
                grants.insert(&number.to_be_bytes());
            }
        };
        grants.insert(b"reply");
        fill(0);
        assert!(grants.contains(b"reply"));
        fill(1);
        assert!(!grants.contains(b"reply"));
    }

    #[test]
    fn grant_expires_after_two_rotations_and_idle_token_is_forgotten() {
        let tokens = GrantsByToken::default();
        let connected = tokens.of("connected");
        tokens.of("worker").insert(b"reply");
        assert!(!connected.contains(b"reply"));
        tokens.rotate();
        assert!(tokens.of("worker").contains(b"reply"));
        tokens.rotate();
        assert_eq!(tokens.0.lock().keys().collect::<Vec<_>>(), ["connected"]);
    }
}
