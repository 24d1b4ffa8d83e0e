//! `sqlrep package-files`: generates the manual pages and shell completions for a package.
//! `sqlrep completions` prints one script, for an installation without a package.

use crate::exit::Exit;
use crate::output::terminal;
use clap::Command;
use clap_complete::Shell;
use std::path::Path;
use std::{fs, io};

/// The place of each shell's completions below `share`.
const COMPLETIONS: [(Shell, &str, &str); 3] = [
    (Shell::Bash, "bash-completion/completions", "sqlrep"),
    (Shell::Zsh, "zsh/vendor-completions", "_sqlrep"),
    (Shell::Fish, "fish/vendor_completions.d", "sqlrep.fish"),
];

pub(crate) fn run(program: Command, share: &Path) -> Exit {
    let failed = |error| format!("failed to write to {}: {error}", share.display());
    let written = write(program, share).map_err(failed);
    terminal::print_result(written.map(|()| String::new()))
}

pub(crate) fn completions(mut program: Command, shell: Shell) -> Exit {
    terminal::print_result(String::from_utf8(script(&mut program, shell)))
}

fn script(program: &mut Command, shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, program, "sqlrep", &mut script);
    script
}

fn write(mut program: Command, share: &Path) -> io::Result<()> {
    let pages = share.join("man/man1");
    fs::create_dir_all(&pages)?;
    clap_mangen::generate_to(program.clone(), pages)?;
    for (shell, directory, name) in COMPLETIONS {
        let script = script(&mut program, shell);
        fs::create_dir_all(share.join(directory))?;
        fs::write(share.join(directory).join(name), script)?;
    }
    Ok(())
}
