//! The top-level help, which lists the commands under headings. clap has only one list for them.
//!
//! **Invariant:** every heading ends with `commands`, by which `scripts/qa/help_text.py` finds it.

use std::fmt::Write as _;

struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: [Group; 7] = [
    Group {
        heading: "Local cluster commands",
        commands: &["up", "down", "status", "wait", "node", "demo", "experiment"],
    },
    Group {
        heading: "Messaging commands",
        commands: &[
            "topic",
            "sub",
            "queue",
            "exchange",
            "live",
            "capture",
            "consumer-group",
            "transaction",
            "storage-limit",
        ],
    },
    Group {
        heading: "Key-value and coordination commands",
        commands: &["kv", "lease", "lock", "election", "service"],
    },
    Group {
        heading: "Gateway commands",
        commands: &["route", "site", "method", "rpc", "upstreams"],
    },
    Group { heading: "Monitoring commands", commands: &["doctor", "top", "trace", "availability"] },
    Group {
        heading: "Administration commands",
        commands: &[
            "init",
            "broker",
            "replica",
            "coordinator",
            "safe-to-stop",
            "backup",
            "export",
            "apply",
            "token",
        ],
    },
    Group { heading: "Other commands", commands: &["api", "bench", "completion", "man", "help"] },
];

/// The description of `help`, which clap adds only while it parses.
const HELP_ABOUT: &str = "Print this message or the help of a command";

/// Replaces the flat list of commands in the help of `program` with [`GROUPS`].
pub(crate) fn with_groups(program: clap::Command) -> clap::Command {
    let header = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let names = GROUPS.iter().flat_map(|group| group.commands);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for Group { heading, commands } in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in commands {
            let about = program.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map_or_else(|| HELP_ABOUT.to_owned(), ToString::to_string);
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}Global options:{header:#}\n{{options}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Args;

    #[test]
    fn every_command_is_listed_once_under_a_heading() {
        let mut program = with_groups(Args::command());
        let help = program.render_long_help().to_string();
        let mut listed = Vec::new();
        for section in help.split("\n\n") {
            if let Some((_heading, lines)) = section.split_once(" commands:\n") {
                listed.extend(lines.lines().filter_map(|line| line.split_whitespace().next()));
            }
        }
        listed.sort_unstable();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(clap::Command::get_name).collect();
        commands.sort_unstable();
        assert_eq!(listed, commands, "add a new command to one of `GROUPS`");
        assert!(help.contains("Start a local cluster") && help.contains("--endpoint"), "{help}");
    }
}
