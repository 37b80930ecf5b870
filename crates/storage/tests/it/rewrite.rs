//! Appends while a slow rewrite occupies the housekeeping thread.

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use storage::{Entry, Job, JobControl, SubmitError, Write};

use crate::world::{World, tiny};

const GROUP: GroupId = GroupId(1);

fn append(world: &mut World, last: &mut u64) -> Result<(), SubmitError> {
    let entry = Entry::command(Term(1), Index(*last + 1), Bytes::from(vec![7; 1_000]));
    world.log().stage(vec![Write::Append { group: GROUP, entries: vec![entry] }])?;
    assert!(world.flush());
    *last += 1;
    Ok(())
}

/// Appends until the log issues its first rewrite, and returns that job without running it.
fn start_rewrite(world: &mut World, last: &mut u64) -> Job {
    loop {
        append(world, last).unwrap();
        while let Some(job) = world.log().next_job() {
            if job.is_rewrite() {
                return job;
            }
            world.log().finish_job(job.run(&JobControl::default())).unwrap();
        }
    }
}

#[test]
fn appends_continue_during_rewrite_until_hot_segments_double() {
    let mut world = World::new(1, tiny());
    world.try_open().unwrap();
    let (mut last, control) = (0, JobControl::default());
    let rewrite = start_rewrite(&mut world, &mut last);
    let rejection = loop {
        world.log().replenish_spares(&control).unwrap();
        if let Err(rejection) = append(&mut world, &mut last) {
            break rejection;
        }
    };
    assert_eq!(rejection, SubmitError::QueueFull);
    assert_eq!(world.log().stats().hot_segments, 2 * tiny().hot_segments as u64 + 1);

    world.log().finish_job(rewrite.run(&control)).unwrap();
    assert!(world.flush() && world.run_job());
    append(&mut world, &mut last).unwrap();
    world.crash();
    assert!(world.try_open().unwrap().damage.is_empty());
    let entries = world.log().view().read(GROUP, Index(1), usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, last);
}
