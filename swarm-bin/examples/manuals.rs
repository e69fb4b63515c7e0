//! Writes the man pages and shell completions of `swarm-bin` below a directory such as
//! `/usr/local/share`, by default `target/share`. `dev/scripts/deb` uses it.
//!
//! ```sh
//! cargo run -p swarm-bin --example manuals
//! man target/share/man/man1/swarm-bin-daemon.1
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_complete::{Generator as _, Shell};
use clap_mangen::Man;

const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/swarm-bin"),
    (Shell::Zsh, "zsh/vendor-completions/_swarm-bin"),
    (Shell::Fish, "fish/vendor_completions.d/swarm-bin.fish"),
];

fn main() -> io::Result<()> {
    let directory = std::env::args_os().nth(1);
    let share = PathBuf::from(directory.unwrap_or_else(|| "target/share".into()));

    let mut program = public_commands();
    program.build();

    for (shell, path) in COMPLETIONS {
        shell.try_generate(&program, &mut create(&share.join(path))?)?;
    }
    write_pages(&program, &share.join("man/man1"))
}

/// The command line without the internal commands, which the completions would offer.
fn public_commands() -> Command {
    let all = swarm_bin::command();
    let public = all
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set());

    Command::new("swarm-bin")
        .bin_name("swarm-bin")
        .version(env!("CARGO_PKG_VERSION"))
        .about(all.get_about().cloned().unwrap_or_default())
        .after_help(all.get_after_help().cloned().unwrap_or_default())
        .args(all.get_arguments())
        .subcommands(public)
        .subcommand_required(true)
        .disable_help_subcommand(true)
}

/// Writes a page for the command and for each one below it.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let page = Man::new(command.clone()).source(concat!("swarm-bin ", env!("CARGO_PKG_VERSION")));
    let file = &mut create(&directory.join(page.get_filename()))?;
    page.render(file)?;

    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        write_pages(subcommand, directory)?;
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<File> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    File::create(path)
}
