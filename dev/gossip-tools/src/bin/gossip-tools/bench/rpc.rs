//! A part of serf's RPC protocol: `MessagePack` maps over TCP, a header and a body in each
//! direction.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// A connection to a serf agent. Commands do not wait for the reply.
#[derive(Debug)]
pub(crate) struct RpcClient {
    stream: TcpStream,
    seq: u8,
}

impl RpcClient {
    /// Retries until the agent replies.
    pub(crate) async fn connect(ip: Ipv4Addr) -> io::Result<Self> {
        for _ in 0..MAX_ATTEMPTS {
            if let Ok(Ok(mut stream)) = timeout(TIMEOUT, TcpStream::connect((ip, PORT))).await {
                stream.set_nodelay(true)?;
                let mut handshake = header("handshake", 0);
                handshake.push(0x81);
                push_text(&mut handshake, "Version");
                handshake.push(1);
                stream.write_all(&handshake).await?;
                let mut reply = [0; 64];
                if timeout(TIMEOUT, stream.read(&mut reply)).await?? > 0 {
                    return Ok(Self { stream, seq: 1 });
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    pub(crate) async fn join(&mut self, peer: &str) -> io::Result<()> {
        let mut body = vec![0x82];
        push_text(&mut body, "Existing");
        body.push(0x91);
        push_text(&mut body, peer);
        push_text(&mut body, "Replay");
        body.push(FALSE);
        self.send("join", &body).await
    }

    pub(crate) async fn event(&mut self, name: &str, payload: &str) -> io::Result<()> {
        let mut body = vec![0x83];
        push_text(&mut body, "Name");
        push_text(&mut body, name);
        push_text(&mut body, "Payload");
        push_text(&mut body, payload);
        push_text(&mut body, "Coalesce");
        body.push(FALSE);
        self.send("event", &body).await
    }

    pub(crate) async fn leave(&mut self) -> io::Result<()> {
        self.send("leave", &[]).await
    }

    async fn send(&mut self, command: &str, body: &[u8]) -> io::Result<()> {
        let mut message = header(command, self.seq);
        message.extend(body);
        self.seq = self.seq % 100 + 1;
        self.stream.write_all(&message).await
    }
}

/// `seq` must be less than 128.
fn header(command: &str, seq: u8) -> Vec<u8> {
    let mut out = vec![0x82];
    push_text(&mut out, "Command");
    push_text(&mut out, command);
    push_text(&mut out, "Seq");
    out.push(seq);
    out
}

/// Truncates the text to 31 bytes.
fn push_text(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes().get(..31).unwrap_or(text.as_bytes());
    out.push(0xa0 | u8::try_from(bytes.len()).unwrap_or_default());
    out.extend(bytes);
}

const PORT: u16 = 7373;
const FALSE: u8 = 0xc2;
const MAX_ATTEMPTS: u32 = 600;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(10);
