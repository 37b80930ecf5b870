//! Which slots to move so that every group has its share.

use super::SlotSet;

/// What a group has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// Its name.
    pub group: String,
    /// Its slots.
    pub slots: SlotSet,
}

/// The fewest moves after which no group has more than one slot more than another: from whom, to whom,
/// which. Slots that nobody has stay out of it.
#[must_use]
pub fn balance(holdings: &[Holding]) -> Vec<(String, String, SlotSet)> {
    let all: u32 = holdings.iter().map(|holding| holding.slots.len()).sum();
    let Some(share) = all.checked_div(holdings.len() as u32) else { return Vec::new() };
    let mut over = all - share * holdings.len() as u32;
    // Who has most keeps what cannot be divided.
    let mut order: Vec<&Holding> = holdings.iter().collect();
    order.sort_by_key(|holding| std::cmp::Reverse(holding.slots.len()));
    let (mut givers, mut takers) = (Vec::new(), Vec::new());
    for holding in order {
        let due = share + u32::from(over > 0);
        over = over.saturating_sub(1);
        match holding.slots.len().checked_sub(due) {
            Some(excess) => {
                // From the end: what is left stays in one piece.
                let slots: Vec<_> = holding.slots.iter().collect();
                let spare = slots[slots.len() - excess as usize..].iter().copied();
                givers.push((&holding.group, spare.collect::<Vec<_>>()));
            }
            None => takers.push((&holding.group, (due - holding.slots.len()) as usize)),
        }
    }
    let mut moves = Vec::new();
    for (to, mut lacks) in takers {
        for (from, spare) in &mut givers {
            let taken: SlotSet = spare.drain(..lacks.min(spare.len())).collect();
            lacks -= taken.len() as usize;
            if !taken.is_empty() {
                moves.push(((*from).clone(), to.clone(), taken));
            }
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(holdings: &[(&str, &str)], expected: &[(&str, &str, &str)]) {
        let holding = |(group, slots): &(&str, &str)| Holding {
            group: (*group).to_owned(),
            slots: slots.parse().unwrap(),
        };
        let moves = balance(&holdings.iter().map(holding).collect::<Vec<_>>());
        let moves: Vec<_> =
            moves.into_iter().map(|(from, to, slots)| (from, to, slots.to_string())).collect();
        let expected: Vec<_> = expected
            .iter()
            .map(|(from, to, slots)| ((*from).to_owned(), (*to).to_owned(), (*slots).to_owned()))
            .collect();
        assert_eq!(moves, expected);
    }

    #[test]
    fn everybody_gets_a_share_and_no_more_moves_than_has_to() {
        check(&[("a", "0-1023"), ("b", "")], &[("a", "b", "512-1023")]);
        check(
            &[("a", "0-1023"), ("b", ""), ("c", "")],
            &[("a", "b", "342-682"), ("a", "c", "683-1023")],
        );
        check(&[("a", "0-511"), ("b", "512-1023")], &[]);
        check(&[("a", "0-341"), ("b", "342-682"), ("c", "683-1023")], &[]);
        check(
            &[("a", "0-511"), ("b", "512-1023"), ("c", "")],
            &[("a", "c", "342-511"), ("b", "c", "853-1023")],
        );
        check(&[("a", "")], &[]);
        check(&[], &[]);
    }
}
