//! The authorization rules of all HTTP APIs, joined at compile time.

use chassis::auth::Rule;

const RULES_OF_EACH_API: &[&[Rule]] = &[
    broker_http::RULES,
    broker_admin::RULES,
    broker_sqs::RULES,
    broker_streams::RULES,
    &chassis::connections::RULES,
];

/// One rule for each route.
pub(crate) const ALL: [Rule; total_len(RULES_OF_EACH_API)] = concat(RULES_OF_EACH_API);

const fn total_len(mut lists: &[&[Rule]]) -> usize {
    let mut len = 0;
    while let [list, remaining_lists @ ..] = lists {
        len += list.len();
        lists = remaining_lists;
    }
    len
}

/// Concatenates `lists`, which have `LEN` rules in all. `[T]::concat` is not a `const fn`.
const fn concat<const LEN: usize>(mut lists: &[&[Rule]]) -> [Rule; LEN] {
    let placeholder = lists[0][0];
    let mut rules = [placeholder; LEN];
    let mut unfilled = rules.as_mut_slice();
    while let [list, remaining_lists @ ..] = lists {
        let (destination, rest) = unfilled.split_at_mut(list.len());
        destination.copy_from_slice(list);
        unfilled = rest;
        lists = remaining_lists;
    }
    rules
}
