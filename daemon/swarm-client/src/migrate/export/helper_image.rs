//! Packs the running program into an image, so that the helper task needs no registry.

use std::collections::BTreeSet;
use std::{fs, io};

/// A root file system as a tar archive, and the command that runs this program in it.
pub(super) fn build() -> io::Result<(Vec<u8>, Vec<String>)> {
    let mut archive = Vec::new();
    append(&mut archive, "swarm-bin", &fs::read("/proc/self/exe")?);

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

        append(&mut archive, name, &fs::read(path)?);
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
    archive.extend([0; 2 * BLOCK_LEN]);
    Ok((archive, command))
}

/// Appends an executable file in the original tar format, whose numbers are octal text.
fn append(archive: &mut Vec<u8>, name: &str, content: &[u8]) {
    let (mode, owner, size, modified) = (0o755, 0, content.len(), 0);
    let fields = format!(
        "{name:\0<100.100}{mode:07o}\0{owner:07o}\0{owner:07o}\0{size:011o}\0{modified:011o}\0"
    );

    // The checksum counts its own field as spaces.
    let checksum: u32 = fields.bytes().chain([b' '; 8]).map(u32::from).sum();
    for part in [format!("{fields}{checksum:06o}\0 ").as_bytes(), content] {
        archive.extend_from_slice(part);
        archive.resize(archive.len().next_multiple_of(BLOCK_LEN), 0);
    }
}

const BLOCK_LEN: usize = 512;
