//! Packs the running program into an image, so that the helper task needs no registry.

use std::collections::BTreeSet;
use std::{fs, io};

/// A root file system as a tar archive, and the command that runs this program in it.
pub(super) fn build() -> io::Result<(Vec<u8>, Vec<String>)> {
    let mut archive = tar::Builder::new(Vec::new());
    append(&mut archive, "swarm-bin", &fs::read("/proc/self/exe")?)?;

    // Unless the program is static, it needs its loader and libraries.
    let maps = fs::read_to_string("/proc/self/maps")?;
    let paths: BTreeSet<&str> = maps
        .lines()
        .filter_map(|line| line.get(line.find('/')?..))
        .collect();
    let mut command = Vec::new();
    let mut libraries = Vec::new();
    for path in paths {
        let name = path.rsplit('/').next().unwrap_or(path);
        if !name.contains(".so") {
            continue;
        }

        append(&mut archive, name, &fs::read(path)?)?;
        if name.starts_with("ld-") {
            command.push(format!("/{name}"));
        } else {
            libraries.push(format!("/{name}"));
        }
    }

    // Preloading also finds libraries whose file names differ from their sonames.
    if !libraries.is_empty() {
        command.extend(["--preload".to_owned(), libraries.join(":")]);
    }
    command.push("/swarm-bin".to_owned());
    Ok((archive.into_inner()?, command))
}

/// Appends an executable file that belongs to root.
fn append(archive: &mut tar::Builder<Vec<u8>>, name: &str, content: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o755);
    header.set_size(content.len() as u64);
    archive.append_data(&mut header, name, content)
}
