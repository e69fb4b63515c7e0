//! `swarm-bin system dial-stdio`: the remote end of `-H ssh://`.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use crate::api::ApiError;
use crate::daemon_address::DaemonAddress;

/// Provides helper commands for remote clients
#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub enum SystemCommand {
    /// Connects standard input and output to the daemon's unix socket
    ///
    /// Clients run this over SSH when given -H ssh://USER@HOST. The Docker CLI expects the remote binary to be
    /// called `docker`, so on a host without Docker, run `ln -s "$(command -v swarm-bin)" /usr/local/bin/docker`.
    DialStdio,
}

impl SystemCommand {
    /// Copies data in both directions until the daemon closes the connection.
    ///
    /// # Errors
    ///
    /// The daemon cannot be reached, or not through a unix socket.
    pub fn run(self, host: DaemonAddress) -> Result<(), ApiError> {
        relay(&host).map_err(|source| ApiError::Unreachable { host, source })
    }
}

fn relay(host: &DaemonAddress) -> io::Result<()> {
    let DaemonAddress::Unix(path) = host else {
        return Err(io::Error::other("dial-stdio needs a unix socket"));
    };
    let socket = UnixStream::connect(path)?;
    let writer = socket.try_clone()?;

    // Pass EOF on as a half-close, because `docker exec -i` still expects output afterwards.
    std::thread::spawn(move || {
        let _ = copy(io::stdin(), &writer);
        let _ = writer.shutdown(Shutdown::Write);
    });

    // Errors need no reporting here, since the client will see a truncated response.
    let _ = copy(&socket, io::stdout());
    Ok(())
}

/// Like `io::copy`, but flushes after every read because stdout is line-buffered.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn copy(mut reader: impl Read, mut writer: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let len = reader.read(&mut buffer)?;
        if len == 0 {
            return Ok(());
        }
        writer.write_all(&buffer[..len])?;
        writer.flush()?;
    }
}
