//! Simulation of slot migrations under client writes, failovers, and delayed or lost messages
//! between groups.
//!
//! Each group is modeled as one log, whose uncommitted tail a failover may drop. The rest of this
//! test crate covers replication within a group.

mod group;

use std::collections::BTreeMap;

use replication::slots::{Arrival, Fence, MigrationStep, Slot, SlotSet, Table};
use replication::{Epoch, Index, Position};
use sim::Rng;

use group::{Copying, Group, Op, Wait};

const GROUPS: usize = 3;
const KEYS: usize = 8;
const STEPS: usize = 3000;
/// Lifetime of a fence. A step takes up to 2 ms.
const FENCE_MS: u64 = 300;

/// A request to a source's primary, or its reply.
#[derive(Clone)]
struct Message {
    to: usize,
    /// The request ID, which matches the reply to a waiting mover.
    request_id: u64,
    /// The sending group.
    from: usize,
    payload: Payload,
}

#[derive(Clone)]
enum Payload {
    Reconcile,
    Fence { token: u64, slots: SlotSet },
    Transfer { token: u64 },
    Reconciled(Box<Table>, Position),
    Fenced(Position),
    Transferred(Box<Table>, Position),
    Rejected,
}

struct World {
    rng: Rng,
    now_ms: u64,
    groups: Vec<Group>,
    in_flight: Vec<Message>,
    numbers: u64,
    /// The last acknowledged value of each key. Values only increase.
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
        groups[0].append(Op::Table(Box::new(Table::bootstrap(&name(0), &[]))));
        groups[0].commit(1);
        Self {
            rng: Rng::new(seed),
            now_ms: 0,
            groups,
            in_flight: Vec::new(),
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
            45..70 => self.advance_migration(group),
            70..92 => self.deliver(),
            92..94 => self.start_migration(group),
            94 if self.rng.chance(1, 4) => {
                let table = self.groups[group].newest.table.cancel_arrivals();
                self.groups[group].append(Op::Table(Box::new(table)));
            }
            95 | 96 => self.sweep(group),
            97 | 98 if self.rng.chance(1, 2) => self.change_primary(group),
            99 if !self.in_flight.is_empty() => {
                let lost = self.rng.index(self.in_flight.len());
                self.in_flight.swap_remove(lost);
            }
            _ => (),
        }
    }

    fn write(&mut self, to: usize) {
        let key = self.rng.index(KEYS);
        let value = self.number();
        let group = &mut self.groups[to];
        let now_ms = self.now_ms;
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
                Wait::Requester(mut message) => {
                    message.payload = match message.payload {
                        Payload::Reconcile => Payload::Reconciled(table(), at(index)),
                        Payload::Transfer { .. } => Payload::Transferred(table(), at(index)),
                        _ => Payload::Fenced(at(index)),
                    };
                    std::mem::swap(&mut message.to, &mut message.from);
                    self.in_flight.push(message);
                }
                Wait::Mover { id, copied } => {
                    let group = &mut self.groups[at_group];
                    let Some(mover) = group.movers.iter_mut().find(|mover| mover.id == id) else {
                        continue;
                    };
                    mover.request_id = None;
                    match copied {
                        Some((read, true)) => mover.migration.copied(at(read)),
                        Some((_, false)) => (),
                        // The table change is committed, which ends the migration.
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

    fn start_migration(&mut self, to: usize) {
        let from = self.rng.index(GROUPS);
        let keys = (0..KEYS).map(slot).filter(|_| self.rng.chance(1, 2));
        let slots = keys.collect::<SlotSet>().intersection(self.groups[from].stable.table.mine());
        let arrival = Arrival { id: self.number(), from: name(from), slots, unwanted: false };
        if let Ok(table) = self.groups[to].newest.table.expect(vec![arrival]) {
            self.groups[to].append(Op::Table(Box::new(table)));
        }
    }

    fn sweep(&mut self, group: usize) {
        let group = &mut self.groups[group];
        let to_clean_up = group.newest.table.litter();
        if !to_clean_up.is_empty() {
            group.append(Op::Purge(to_clean_up));
            let table = group.newest.table.swept(&to_clean_up);
            group.append(Op::Table(Box::new(table)));
        }
    }

    /// Advances a migration on the group's current primary, or on a deposed one that is unaware of
    /// it.
    fn advance_migration(&mut self, group: usize) {
        let id = self.number();
        self.groups[group].spawn_mover(id, name(group));
        if self.groups[group].movers.is_empty() {
            return;
        }
        let mover_index = self.rng.index(self.groups[group].movers.len());
        if self.groups[group].movers[mover_index].request_id.is_some() {
            // The request times out.
            if self.rng.chance(1, 40) {
                self.groups[group].movers[mover_index].fail();
            }
            return;
        }
        let mover = &self.groups[group].movers[mover_index];
        let slots = mover.migration.arrival().slots;
        let token = if *mover.migration.next() == MigrationStep::Fence { id } else { mover.token };
        match mover.migration.next().clone() {
            MigrationStep::Settle => self.send_request(group, mover_index, Payload::Reconcile),
            MigrationStep::Fence => {
                self.groups[group].movers[mover_index].token = token;
                self.send_request(group, mover_index, Payload::Fence { token, slots });
            }
            MigrationStep::Give => {
                self.send_request(group, mover_index, Payload::Transfer { token })
            }
            MigrationStep::Copy { through } => self.copy(group, mover_index, through),
            MigrationStep::Claim { table, at } => {
                let id = mover.migration.arrival().id;
                let claimed = self.groups[group].newest.table.claim(id, &table, at);
                self.groups[group].change(mover_index, claimed);
            }
            MigrationStep::Abandon => {
                let id = mover.migration.arrival().id;
                let abandoned = self.groups[group].newest.table.abandon(id);
                self.groups[group].change(mover_index, abandoned);
            }
        }
    }

    fn send_request(&mut self, from: usize, mover_index: usize, payload: Payload) {
        let request_id = self.number();
        let mover = &mut self.groups[from].movers[mover_index];
        mover.request_id = Some(request_id);
        let to = (0..GROUPS).find(|group| name(*group) == mover.migration.arrival().from);
        let to = to.expect("moves are between these groups");
        self.in_flight.push(Message { to, request_id, from, payload });
    }

    /// Copies some or all of the source's committed records.
    fn copy(&mut self, to: usize, mover_index: usize, through: Option<Position>) {
        let arrival = self.groups[to].movers[mover_index].migration.arrival().clone();
        let from = (0..GROUPS).find(|group| name(*group) == arrival.from).unwrap_or_default();
        let source = &self.groups[from];
        let slots = arrival.slots;
        let progress = self.groups[to].newest.progress.filter(|(id, _)| *id == arrival.id);
        let copying = self.groups[to].movers[mover_index].copying;
        let resumes = progress.filter(|_| self.rng.chance(1, 2)).map(|(_, read)| read);
        let read = copying.map(|copying| copying.read).or(resumes);
        let copied = match read {
            None => source.export(&slots),
            Some(read) => {
                let end = read + self.rng.index(source.committed.saturating_sub(read) + 1);
                source.follow(&slots, read, end)
            }
        };
        let Some((changes, end)) = copied else {
            return self.groups[to].movers[mover_index].fail();
        };
        let caught_up = match through {
            Some(through) => through.index.0 as usize <= end,
            None => end + 3 >= source.committed,
        };
        let group = &mut self.groups[to];
        group.movers[mover_index].copying = Some(Copying { read: end });
        if read.is_none() {
            group.append_for(mover_index, Op::Purge(slots));
        }
        let op = Op::Copy { id: arrival.id, changes, through: end };
        group.append_and_wait(mover_index, op, Some((end, caught_up)));
    }

    fn deliver(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let next = self.rng.index(self.in_flight.len());
        let message = self.in_flight.swap_remove(next);
        let request_id = message.request_id;
        let group = &mut self.groups[message.to];
        let position = match &message.payload {
            Payload::Reconcile | Payload::Fence { .. } | Payload::Transfer { .. } => {
                return self.handle_request(message);
            }
            Payload::Reconciled(_, at) | Payload::Transferred(_, at) | Payload::Fenced(at) => *at,
            Payload::Rejected => Position::default(),
        };
        let ours = group.newest.table.clone();
        let mover = group.movers.iter_mut().find(|mover| mover.request_id == Some(request_id));
        let Some(mover) = mover else { return };
        mover.request_id = None;
        match message.payload {
            Payload::Reconciled(table, _) => mover.migration.settled(*table, &ours, position),
            Payload::Transferred(table, _) => mover.migration.given(*table, position),
            Payload::Fenced(_) => mover.migration.fenced(position),
            _ => mover.fail(),
        }
    }

    /// Handles a request on the source's primary.
    fn handle_request(&mut self, mut message: Message) {
        let group = &mut self.groups[message.to];
        let now_ms = self.now_ms;
        let to = name(message.from);
        let epoch = group.epoch;
        let done = match &message.payload {
            Payload::Reconcile => {
                group.fences.lift(&to);
                Ok(group.append(Op::Barrier))
            }
            Payload::Fence { token, slots } if group.newest.table.mine().has_all(slots) => {
                let token = *token;
                let slots = *slots;
                let until_ms = now_ms + FENCE_MS;
                let raised =
                    group.fences.raise(Fence { token, to, slots, until_ms, epoch }, now_ms);
                raised.map(|()| group.log.len())
            }
            Payload::Transfer { token } => {
                let fence = group.fences.take(*token, epoch, now_ms);
                let table =
                    fence.and_then(|fence| group.newest.table.give(&fence.to, &fence.slots));
                table.map(|table| group.append(Op::Table(Box::new(table))))
            }
            _ => Err(replication::slots::Refused::NotMine),
        };
        if let Ok(index) = done {
            return group.waiting.push((index, Wait::Requester(message)));
        }
        message.payload = Payload::Rejected;
        std::mem::swap(&mut message.to, &mut message.from);
        self.in_flight.push(message);
    }

    /// Runs without faults until all migrations have finished.
    fn heal(&mut self) {
        for group in &mut self.groups {
            group.movers.retain(|mover| !mover.is_former);
        }
        // Long enough for any abandoned fence to expire.
        for _ in 0..4 * FENCE_MS {
            for group in 0..GROUPS {
                self.advance_migration(group);
                let end = self.groups[group].log.len();
                self.commit_to(group, end);
            }
            for _ in 0..8 {
                self.deliver();
            }
            self.now_ms += 1;
        }
    }

    fn check(&self) -> Result<(), String> {
        for (i, group) in self.groups.iter().enumerate() {
            for other in &self.groups[..i] {
                let both = group.newest.table.mine().intersection(other.newest.table.mine());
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
            .fold(SlotSet::default(), |all, group| all.union(group.stable.table.mine()));
        if all == SlotSet::ALL { Ok(()) } else { Err(format!("{all} is all that is left")) }
    }
}

/// Runs one seed, and returns the number of migrations that ended.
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
fn slot_has_at_most_one_owner_with_all_acknowledged_writes() {
    let mut moved = 0;
    for seed in sim::seeds(150) {
        moved += run(seed).unwrap_or_else(|violation| panic!("seed {seed}, {violation}"));
    }
    assert!(moved > 0, "the runs must include migrations");
}
