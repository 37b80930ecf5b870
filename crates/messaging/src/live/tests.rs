//! Compares the index with a list of subscriptions, under seeded random operations.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sim::Rng;

use super::*;

const TOKENS: [&str; 4] = ["a", "b", "_INBOX", "é*"];
const GROUPS: [Option<&str>; 4] = [None, None, Some("g"), Some("h")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Local(u64),
    Remote(PeerId),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    pattern: String,
    group: Option<&'static str>,
    holder: Holder,
}

/// The index beside its model, which maps each entry to its number of members.
struct Pair {
    index: Index<u64>,
    model: BTreeMap<Entry, u32>,
}

/// Returns up to 4 tokens. As a subject, its wildcards are ordinary text.
fn random_pattern(rng: &mut Rng) -> String {
    let mut tokens = Vec::new();
    for _ in 0..rng.range(1..4) {
        tokens.push(if rng.chance(1, 4) { "*" } else { rng.one_of(&TOKENS) });
    }
    if rng.chance(1, 4) {
        tokens.truncate(rng.index(4));
        tokens.push(">");
    }
    tokens.join(".")
}

impl Pair {
    fn local_count(&self, of: &Entry) -> u32 {
        let is_same = |entry: &Entry| entry.pattern == of.pattern && entry.group == of.group;
        let local = self.model.iter().filter(|(entry, _)| matches!(entry.holder, Holder::Local(_)));
        local.filter(|(entry, _)| is_same(entry)).map(|(_, members)| members).sum()
    }

    /// Sets the members of an entry, and checks the count that the index returns.
    fn set(&mut self, entry: &Entry, members: u32) {
        let previous = match members {
            0 => self.model.remove(entry),
            _ => self.model.insert(entry.clone(), members),
        };
        let Entry { pattern, group, holder } = entry;
        match *holder {
            Holder::Remote(peer) => {
                let returned = self.index.set_remote(pattern, *group, peer, members);
                assert_eq!(returned, previous.unwrap_or(0));
            }
            Holder::Local(key) if members == 0 => {
                let remaining = previous.map(|_| self.local_count(entry));
                assert_eq!(self.index.unsubscribe(pattern, *group, key), remaining);
            }
            Holder::Local(key) => {
                let count = self.index.subscribe(pattern, *group, key, key);
                assert_eq!(count, self.local_count(entry));
            }
        }
    }

    fn remove_peer(&mut self, peer: PeerId) {
        let mut removed = Vec::new();
        self.index.remove_peer(peer, |pattern| removed.push(pattern.to_owned()));
        removed.sort_unstable();
        let entries = self.model.extract_if(.., |entry, _| entry.holder == Holder::Remote(peer));
        assert_eq!(removed, entries.map(|(entry, _)| entry.pattern).collect::<Vec<_>>());
    }

    fn step(&mut self, rng: &mut Rng) {
        let peer = PeerId::new(rng.range(0..3));
        let is_local = rng.chance(1, 2);
        let holder = if is_local { Holder::Local(rng.range(0..4)) } else { Holder::Remote(peer) };
        let entry = Entry { pattern: random_pattern(rng), group: rng.one_of(&GROUPS), holder };
        match rng.range(0..100) {
            0 => self.remove_peer(peer),
            1..10 => self.set(&entry, 0),
            10..40 if !self.model.is_empty() => {
                let existing = self.model.keys().nth(rng.index(self.model.len())).unwrap().clone();
                self.set(&existing, 0);
            }
            _ => self.set(&entry, if is_local { 1 } else { rng.one_of(&[1, 2, 7]) }),
        }
    }

    /// Returns the number of matches.
    fn check_match(&self, subject: &str, inboxes: InboxRule) -> usize {
        let mut found = Vec::new();
        self.index.matches(subject.as_bytes(), inboxes, |matched| {
            found.push(match matched {
                Match::Local { group, value } => (group, Holder::Local(*value), 1),
                Match::Remote { group, peer, members } => (group, Holder::Remote(peer), members),
            });
        });
        let is_hidden = |pattern: &str| {
            let has_early_wildcard = pattern.split('.').take(2).any(|token| !is_literal(token));
            inboxes == InboxRule::Private && subject.starts_with("_INBOX.") && has_early_wildcard
        };
        let mut expected = Vec::new();
        for (entry, members) in &self.model {
            if matches(&entry.pattern, subject) && !is_hidden(&entry.pattern) {
                expected.push((entry.group, entry.holder, *members));
            }
        }
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected, "{subject} with {inboxes:?}");
        found.len()
    }

    fn check_interest(&self) {
        let mut listed = BTreeMap::new();
        self.index.for_each_interest(|entry| {
            let key = (entry.pattern.to_owned(), entry.group.map(str::to_owned), entry.peer);
            assert_eq!(listed.insert(key, entry.members), None);
            ControlFlow::Continue(())
        });
        let mut expected = BTreeMap::new();
        for (entry, members) in &self.model {
            let peer = match entry.holder {
                Holder::Local(_) => None,
                Holder::Remote(peer) => Some(peer),
            };
            let key = (entry.pattern.clone(), entry.group.map(str::to_owned), peer);
            *expected.entry(key).or_default() += members;
        }
        assert_eq!(listed, expected);
    }
}

#[test]
fn index_agrees_with_list_of_subscriptions() {
    for seed in sim::seeds(20) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut pair = Pair { index: Index::new(seed), model: BTreeMap::new() };
        let mut matches = 0;
        for step in 0..400 {
            pair.step(&mut rng);
            let inboxes = rng.one_of(&[InboxRule::Public, InboxRule::Private]);
            matches += pair.check_match(&random_pattern(&mut rng), inboxes);
            if step % 20 == 0 {
                pair.check_interest();
            }
        }
        assert!(matches > 400, "only {matches} matches");
        for entry in pair.model.clone().keys() {
            pair.set(entry, 0);
        }
        assert!(pair.index.is_empty());
        assert_eq!(pair.index.bytes(), 0);
    }
}

#[test]
fn patterns_overlap_if_some_subject_matches_both() {
    let mut subjects: Vec<String> = TOKENS.map(String::from).into();
    for position in 0..4 + 16 + 64 {
        let start = subjects[position].clone();
        subjects.extend(TOKENS.map(|token| format!("{start}.{token}")));
    }
    let mut rng = Rng::new(0);
    for _ in 0..500 {
        let first = random_pattern(&mut rng);
        let second = random_pattern(&mut rng);
        let is_common = |subject: &String| matches(&first, subject) && matches(&second, subject);
        assert_eq!(overlaps(&first, &second), subjects.iter().any(is_common), "{first} {second}");
    }
}

#[test]
fn longest_pattern_is_matched_and_removed() {
    let pattern = ["*"; MAX_PATTERN_TOKENS].join(".");
    let mut index = Index::new(0);
    index.subscribe(&pattern, None, 1, ());
    let mut count = 0;
    index.matches(pattern.replace('*', "a").as_bytes(), InboxRule::Private, |_| count += 1);
    assert_eq!(count, 1);
    assert_eq!(index.unsubscribe(&pattern, None, 1), Some(0));
}
