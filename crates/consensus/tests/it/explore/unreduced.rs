//! The reference search, without reductions. It stores complete states and skips only exact
//! duplicates.

use std::collections::BTreeSet;

use super::state::{Action, Network, State};

/// The node hashes and the history hash of every reached state.
pub(super) type Visited = BTreeSet<(Vec<u128>, u128)>;

struct Level {
    state: State,
    todo: Vec<Action>,
}

/// Searches depth first. Returns `None` if there are more than `max_states` states.
pub(super) fn explore(
    initial: State,
    network: Network,
    max_states: usize,
) -> Option<Result<Visited, String>> {
    let initial = initial.over(network);
    let mut seen = BTreeSet::from([initial.fingerprint()]);
    let mut visited = Visited::new();
    visited.insert(initial.observable());
    let todo = initial.actions();
    let mut path = vec![Level { state: initial, todo }];
    while let Some(level) = path.last_mut() {
        let Some(action) = level.todo.pop() else {
            path.pop();
            continue;
        };
        let state = match level.state.after(action) {
            Err(violation) => return Some(Err(violation)),
            Ok(None) => continue,
            Ok(Some(state)) => state,
        };
        if !seen.insert(state.fingerprint()) {
            continue;
        }
        if seen.len() > max_states {
            return None;
        }
        visited.insert(state.observable());
        let todo = state.actions();
        path.push(Level { state, todo });
    }
    Some(Ok(visited))
}
