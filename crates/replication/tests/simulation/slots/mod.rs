//! Several groups that give each other slots while clients write: primaries change, and what the groups
//! say to each other is late, lost or answered to nobody.
//!
//! Each group is its log, of which a primary may lose what is not committed: how it comes to that is what
//! the rest of this simulation is about.

mod group;

use std::collections::BTreeMap;

use replication::slots::{Arrival, Fence, MigrationStep, Slot, SlotSet, Table};
use replication::{Epoch, Index, Position};
use sim::Rng;

use group::{Copying, Group, Op, Wait};

const GROUPS: usize = 3;
const KEYS: usize = 8;
const STEPS: usize = 3000;
/// How long a fence stands. A step takes up to 2 ms.
const FENCE_MS: u64 = 300;

/// A question to a source's primary, or its answer.
#[derive(Clone)]
struct Flight {
    to: usize,
    /// The answer goes to whoever waits for this number, if somebody still does.
    asked: u64,
    /// Who asks.
    from: usize,
    says: Says,
}

#[derive(Clone)]
enum Says {
    Settle,
    Fence { token: u64, slots: SlotSet },
    Give { token: u64 },
    Settled(Box<Table>, Position),
    Fenced(Position),
    Given(Box<Table>, Position),
    No,
}

struct World {
    rng: Rng,
    now_ms: u64,
    groups: Vec<Group>,
    flights: Vec<Flight>,
    numbers: u64,
    /// By key: the last value that was acknowledged. Values only grow.
    acked: BTreeMap<usize, u64>,
    moved: u32,
}

fn slot(key: usize) -> Slot {
    Slot::of(&[key as u8])
}

fn name(group: usize) -> String {
    format!("group-{group}")
}

fn at(length: usize) -> Position {
    Position { epoch: Epoch(1), index: Index(length as u64) }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut groups: Vec<_> = (0..GROUPS).map(|_| Group::default()).collect();
        groups[0].append(Op::Table(Box::new(Table::found(&name(0), &[]))));
        groups[0].commit(1);
        Self {
            rng: Rng::new(seed),
            now_ms: 0,
            groups,
            flights: Vec::new(),
            numbers: 0,
            acked: BTreeMap::new(),
            moved: 0,
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn step(&mut self) {
        self.now_ms += self.rng.range(0..3);
        let group = self.rng.index(GROUPS);
        match self.rng.index(100) {
            0..20 => self.write(group),
            20..45 => self.commit(group),
            45..70 => self.move_on(group),
            70..92 => self.deliver(),
            92..94 => self.begin(group),
            94 if self.rng.chance(1, 4) => {
                let table = self.groups[group].newest.table.refuse();
                self.groups[group].append(Op::Table(Box::new(table)));
            }
            95 | 96 => self.sweep(group),
            97 | 98 if self.rng.chance(1, 2) => self.change_primary(group),
            99 if !self.flights.is_empty() => {
                let lost = self.rng.index(self.flights.len());
                self.flights.swap_remove(lost);
            }
            _ => (),
        }
    }

    fn write(&mut self, to: usize) {
        let key = self.rng.index(KEYS);
        let value = self.number();
        let (group, now_ms) = (&mut self.groups[to], self.now_ms);
        let waits = group.fences.holds(slot(key), group.epoch, now_ms);
        if group.newest.table.owns(slot(key)) && !waits {
            let index = group.append(Op::Put(key, value));
            group.waiting.push((index, Wait::Writer { key, value }));
        }
    }

    fn commit(&mut self, group: usize) {
        let behind = self.groups[group].behind();
        let through = self.groups[group].committed + self.rng.index(behind + 1);
        self.commit_to(group, through);
    }

    fn commit_to(&mut self, at_group: usize, through: usize) {
        for (index, wait) in self.groups[at_group].commit(through) {
            let table = || Box::new(self.groups[at_group].stable.table.clone());
            match wait {
                Wait::Writer { key, value } => {
                    let acked = self.acked.entry(key).or_default();
                    *acked = value.max(*acked);
                }
                Wait::Asker(mut flight) => {
                    flight.says = match flight.says {
                        Says::Settle => Says::Settled(table(), at(index)),
                        Says::Give { .. } => Says::Given(table(), at(index)),
                        _ => Says::Fenced(at(index)),
                    };
                    std::mem::swap(&mut flight.to, &mut flight.from);
                    self.flights.push(flight);
                }
                Wait::Mover { id, copied } => {
                    let group = &mut self.groups[at_group];
                    let Some(mover) = group.movers.iter_mut().find(|mover| mover.id == id) else {
                        continue;
                    };
                    mover.asked = None;
                    match copied {
                        Some((read, true)) => mover.course.copied(at(read)),
                        Some((_, false)) => (),
                        // The table is changed: this move has ended.
                        None => {
                            self.moved += 1;
                            group.movers.retain(|mover| mover.id != id);
                        }
                    }
                }
            }
        }
    }

    fn change_primary(&mut self, group: usize) {
        let behind = self.groups[group].behind();
        let kept = self.groups[group].committed + self.rng.index(behind + 1);
        self.groups[group].change_primary(kept);
    }

    fn begin(&mut self, to: usize) {
        let from = self.rng.index(GROUPS);
        let keys = (0..KEYS).map(slot).filter(|_| self.rng.chance(1, 2));
        let slots = keys.collect::<SlotSet>().common(self.groups[from].stable.table.mine());
        let arrival = Arrival { id: self.number(), from: name(from), slots, unwanted: false };
        if let Ok(table) = self.groups[to].newest.table.expect(vec![arrival]) {
            self.groups[to].append(Op::Table(Box::new(table)));
        }
    }

    fn sweep(&mut self, group: usize) {
        let group = &mut self.groups[group];
        let litter = group.newest.table.litter();
        if !litter.is_empty() {
            group.append(Op::Purge(litter));
            let table = group.newest.table.swept(&litter);
            group.append(Op::Table(Box::new(table)));
        }
    }

    /// One of a group's primaries, the present one or one that does not know better, goes on with its move.
    fn move_on(&mut self, group: usize) {
        let id = self.number();
        self.groups[group].hire(id, name(group));
        if self.groups[group].movers.is_empty() {
            return;
        }
        let which = self.rng.index(self.groups[group].movers.len());
        if self.groups[group].movers[which].asked.is_some() {
            // Nobody waits for ever.
            if self.rng.chance(1, 40) {
                self.groups[group].movers[which].fail();
            }
            return;
        }
        let mover = &self.groups[group].movers[which];
        let slots = mover.course.arrival().slots;
        let token = if *mover.course.next() == MigrationStep::Fence { id } else { mover.token };
        match mover.course.next().clone() {
            MigrationStep::Settle => self.ask(group, which, Says::Settle),
            MigrationStep::Fence => {
                self.groups[group].movers[which].token = token;
                self.ask(group, which, Says::Fence { token, slots });
            }
            MigrationStep::Give => self.ask(group, which, Says::Give { token }),
            MigrationStep::Copy { through } => self.copy(group, which, through),
            MigrationStep::Claim { table, at } => {
                let id = mover.course.arrival().id;
                let claimed = self.groups[group].newest.table.claim(id, &table, at);
                self.groups[group].change(which, claimed);
            }
            MigrationStep::Abandon => {
                let id = mover.course.arrival().id;
                let abandoned = self.groups[group].newest.table.abandon(id);
                self.groups[group].change(which, abandoned);
            }
        }
    }

    fn ask(&mut self, from: usize, which: usize, says: Says) {
        let asked = self.number();
        let mover = &mut self.groups[from].movers[which];
        mover.asked = Some(asked);
        let to = (0..GROUPS).find(|group| name(*group) == mover.course.arrival().from);
        let to = to.expect("moves are between these groups");
        self.flights.push(Flight { to, asked, from, says });
    }

    /// Copies what is committed at the source by now, or a part of it.
    fn copy(&mut self, to: usize, which: usize, through: Option<Position>) {
        let arrival = self.groups[to].movers[which].course.arrival().clone();
        let from = (0..GROUPS).find(|group| name(*group) == arrival.from).unwrap_or_default();
        let (source, slots) = (&self.groups[from], arrival.slots);
        let progress = self.groups[to].newest.progress.filter(|(id, _)| *id == arrival.id);
        let copying = self.groups[to].movers[which].copying;
        let resumes = progress.filter(|_| self.rng.chance(1, 2)).map(|(_, read)| read);
        let read = copying.map(|copying| copying.read).or(resumes);
        let copied = match read {
            None => source.export(&slots),
            Some(read) => {
                let end = read + self.rng.index(source.committed.saturating_sub(read) + 1);
                source.follow(&slots, read, end)
            }
        };
        let Some((changes, end)) = copied else { return self.groups[to].movers[which].fail() };
        let is_far = match through {
            Some(through) => through.index.0 as usize <= end,
            None => end + 3 >= source.committed,
        };
        let group = &mut self.groups[to];
        group.movers[which].copying = Some(Copying { read: end });
        if read.is_none() {
            group.append_for(which, Op::Purge(slots));
        }
        let op = Op::Copy { id: arrival.id, changes, through: end };
        group.append_and_wait(which, op, Some((end, is_far)));
    }

    fn deliver(&mut self) {
        if self.flights.is_empty() {
            return;
        }
        let next = self.rng.index(self.flights.len());
        let flight = self.flights.swap_remove(next);
        let asked = flight.asked;
        let group = &mut self.groups[flight.to];
        let position = match &flight.says {
            Says::Settle | Says::Fence { .. } | Says::Give { .. } => {
                return self.answer(flight);
            }
            Says::Settled(_, at) | Says::Given(_, at) | Says::Fenced(at) => *at,
            Says::No => Position::default(),
        };
        let ours = group.newest.table.clone();
        let mover = group.movers.iter_mut().find(|mover| mover.asked == Some(asked));
        let Some(mover) = mover else { return };
        mover.asked = None;
        match flight.says {
            Says::Settled(table, _) => mover.course.settled(*table, &ours, position),
            Says::Given(table, _) => mover.course.given(*table, position),
            Says::Fenced(_) => mover.course.fenced(position),
            _ => mover.fail(),
        }
    }

    /// What a source's primary does.
    fn answer(&mut self, mut flight: Flight) {
        let (group, now_ms) = (&mut self.groups[flight.to], self.now_ms);
        let to = name(flight.from);
        let epoch = group.epoch;
        let done = match &flight.says {
            Says::Settle => {
                group.fences.lift(&to);
                Ok(group.append(Op::Barrier))
            }
            Says::Fence { token, slots } if group.newest.table.mine().has_all(slots) => {
                let (token, slots, until_ms) = (*token, *slots, now_ms + FENCE_MS);
                let raised =
                    group.fences.raise(Fence { token, to, slots, until_ms, epoch }, now_ms);
                raised.map(|()| group.log.len())
            }
            Says::Give { token } => {
                let fence = group.fences.take(*token, epoch, now_ms);
                let table = fence.and_then(|it| group.newest.table.give(&it.to, &it.slots));
                table.map(|table| group.append(Op::Table(Box::new(table))))
            }
            _ => Err(replication::slots::Refused::NotMine),
        };
        if let Ok(index) = done {
            return group.waiting.push((index, Wait::Asker(flight)));
        }
        flight.says = Says::No;
        std::mem::swap(&mut flight.to, &mut flight.from);
        self.flights.push(flight);
    }

    /// Everything arrives and nobody fails.
    fn heal(&mut self) {
        for group in &mut self.groups {
            group.movers.retain(|mover| !mover.is_former);
        }
        // Longer than a fence stands that nobody needs any more.
        for _ in 0..4 * FENCE_MS {
            for group in 0..GROUPS {
                self.move_on(group);
                let end = self.groups[group].log.len();
                self.commit_to(group, end);
            }
            (0..8).for_each(|_| self.deliver());
            self.now_ms += 1;
        }
    }

    fn check(&self) -> Result<(), String> {
        for (i, group) in self.groups.iter().enumerate() {
            for other in &self.groups[..i] {
                let both = group.newest.table.mine().common(other.newest.table.mine());
                if !both.is_empty() {
                    return Err(format!("{both} have two owners"));
                }
            }
            for (key, acked) in &self.acked {
                let found = group.stable.data.get(key).copied().unwrap_or_default();
                if group.stable.table.owns(slot(*key)) && found < *acked {
                    return Err(format!(
                        "key {key} is {found} in {}, {acked} was acknowledged",
                        name(i)
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_healed(&self) -> Result<(), String> {
        for (i, group) in self.groups.iter().enumerate() {
            if let Some(arrival) = group.stable.table.arrivals().first() {
                return Err(format!("{arrival:?} has not reached {}", name(i)));
            }
        }
        let all = self
            .groups
            .iter()
            .fold(SlotSet::default(), |all, group| all.and(group.stable.table.mine()));
        if all == SlotSet::ALL { Ok(()) } else { Err(format!("{all} is all that is left")) }
    }
}

/// One run. Returns how many moves ended in it.
pub(crate) fn run(seed: u64) -> Result<u32, String> {
    let mut world = World::new(seed);
    for step in 0..STEPS {
        world.step();
        world.check().map_err(|violation| format!("step {step}: {violation}"))?;
    }
    world.heal();
    world.check()?;
    world.check_healed()?;
    Ok(world.moved)
}

#[test]
fn a_slot_has_one_owner_at_most_who_has_every_acknowledged_write() {
    let mut moved = 0;
    for seed in sim::seeds(150) {
        moved += run(seed).unwrap_or_else(|violation| panic!("seed {seed}, {violation}"));
    }
    assert!(moved > 0, "something has to move for this to say anything");
}
