//! The `man` and `completion` subcommands.

use std::io;

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

/// Renders one roff page that also documents the subcommands and their own options.
pub(super) fn man_page(command: &Command) -> io::Result<String> {
    let name = command.get_bin_name().unwrap_or_default();
    let man = Man::new(command.clone()).source(format!("Quartet {}", crate::VERSION));
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    page.extend_from_slice(b".SH COMMANDS\n");
    for subcommand in command.get_subcommands() {
        page.extend(format!(".SS \"{name} {}\"\n", subcommand.get_name()).bytes());
        page.extend(subcommand_section(command, subcommand)?.bytes());
    }
    man.render_extra_section(&mut page)?;
    Ok(String::from_utf8_lossy(&page).replace(".SH EXTRA", ".SH NOTES"))
}

fn subcommand_section(parent: &Command, subcommand: &Command) -> io::Result<String> {
    let is_shared = |argument: &clap::Arg| {
        parent.get_arguments().any(|shared| shared.get_help() == argument.get_help())
    };
    let subcommand = subcommand.clone().disable_help_flag(true).disable_version_flag(true);
    let subcommand = subcommand.mut_args(|argument| {
        let is_hidden = argument.is_hide_set() || is_shared(&argument);
        argument.hide(is_hidden)
    });
    let man = Man::new(subcommand);
    let mut section = Vec::new();
    man.render_description_section(&mut section)?;
    man.render_options_section(&mut section)?;
    let section = String::from_utf8_lossy(&section);
    let lines = section.lines().filter(|line| !line.starts_with(".SH "));
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

pub(super) fn completion_script(mut command: Command, shell: Shell) -> String {
    let name = command.get_bin_name().unwrap_or_default().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, name, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
