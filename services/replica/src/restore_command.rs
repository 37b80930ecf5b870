//! `quartet-replica restore`: creates a data directory from a [snapshot](crate::restore) or from an
//! [archive](crate::archiving).

use std::process::ExitCode;

use clap::Parser as _;
use storage::data_dir::RestoreTarget;

use crate::archiving;
use crate::config::restore_options::RestoreOptions;
use crate::restore::{Restored, restore_snapshot};

impl Restored {
    fn report(&self) {
        let Self { group, count, from, time_ms, data_dir, is_shard } = self;
        let time = time_ms.map(|time_ms| format!("{} and ", archive::format_time(time_ms)));
        let time = time.unwrap_or_default();
        let is_default = *group == crate::config::Replication::default().group;
        let setting =
            if is_default { String::new() } else { format!(" --set replication.group={group}") };
        let sharding =
            if *is_shard { "\nit also needs the store's replication.groups" } else { "" };
        telemetry::note!(
            "restored {count} keys of group `{group}` at {time}position {from}\nstart the node with: \
             quartet-replica --data-dir {}{setting}{sharding}",
            data_dir.display()
        );
    }
}

pub(crate) fn run(arguments: Vec<String>) -> ExitCode {
    let options = match RestoreOptions::try_parse_from(arguments.into_iter().skip(1)) {
        Ok(options) => options,
        Err(error) => return chassis::print_usage(&error),
    };
    match restore(&options) {
        Ok(groups) => {
            for group in &groups {
                group.report();
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            telemetry::note!("quartet-replica: {}", chassis::problem::chain(&*error));
            ExitCode::FAILURE
        }
    }
}

/// Restores all selected groups or none.
fn restore(options: &RestoreOptions) -> Result<Vec<Restored>, Box<dyn std::error::Error>> {
    let target = RestoreTarget::prepare(&options.data_dir)?;
    let restored = match &options.from {
        Some(path) => restore_snapshot(path, options, target.path())?,
        None => archiving::restore::restore(std::io::stdin().lock(), options, target.path())?,
    };
    target.commit()?;
    Ok(restored)
}
