//! Slot rebalancing across groups.

use super::SlotSet;

/// The slots that one group owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The group's name.
    pub group: String,
    pub slots: SlotSet,
}

/// Returns the fewest moves, as (source, destination, slots), after which the groups' slot counts
/// differ by at most one. Unowned slots are ignored.
#[must_use]
pub fn balance(holdings: &[Holding]) -> Vec<(String, String, SlotSet)> {
    let total: u32 = holdings.iter().map(|holding| holding.slots.len()).sum();
    let Some(share) = total.checked_div(holdings.len() as u32) else { return Vec::new() };
    let mut remainder = total - share * holdings.len() as u32;
    // The largest groups keep the remainder.
    let mut order: Vec<&Holding> = holdings.iter().collect();
    order.sort_by_key(|holding| std::cmp::Reverse(holding.slots.len()));
    let mut sources = Vec::new();
    let mut destinations = Vec::new();
    for holding in order {
        let target = share + u32::from(remainder > 0);
        remainder = remainder.saturating_sub(1);
        match holding.slots.len().checked_sub(target) {
            Some(excess) => {
                // Take slots from the end, so that the remaining range stays contiguous.
                let slots: Vec<_> = holding.slots.iter().collect();
                let spare = slots[slots.len() - excess as usize..].iter().copied();
                sources.push((&holding.group, spare.collect::<Vec<_>>()));
            }
            None => destinations.push((&holding.group, (target - holding.slots.len()) as usize)),
        }
    }
    let mut moves = Vec::new();
    for (to, mut deficit) in destinations {
        for (from, spare) in &mut sources {
            let taken: SlotSet = spare.drain(..deficit.min(spare.len())).collect();
            deficit -= taken.len() as usize;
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
    fn balance_evens_out_slots_with_fewest_moves() {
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
