//! Prints the content of memberlist and serf packets as JSON.

mod layers;
mod value;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use overlay_gossip::Key;
use overlay_gossip::wire::Envelope;

/// Prints the content of memberlist and serf packets as JSON.
#[derive(Debug, Parser)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// The bytes as hexadecimal digits; spaces and lines that start with # are ignored
    #[arg(required = true, value_name = "FILE.hex")]
    files: Vec<PathBuf>,
    /// Decrypts packets (AES-GCM; 16, 24 or 32 bytes); may be repeated
    #[arg(long = "key", value_name = "BASE64", value_parser = Key::from_base64)]
    keys: Vec<Key>,
    /// The bytes are one direction of a TCP stream, not a datagram; default if the name contains
    /// -stream
    #[arg(long)]
    stream: bool,
}

pub(crate) fn run(args: &Args) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for file in &args.files {
        let is_stream = args.stream || file.to_string_lossy().contains("-stream");
        match decode(file, &args.keys, is_stream) {
            Ok(json) => println!("{json}"),
            Err(error) => {
                eprintln!("gossip-tools: {}: {error}", file.display());
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn decode(file: &Path, keys: &[Key], is_stream: bool) -> Result<String, Box<dyn Error>> {
    let bytes = parse_hex(&std::fs::read_to_string(file)?)?;
    let envelope = Envelope::new(keys, "");
    let decoder = layers::Decoder {
        envelope: &envelope,
        has_keys: !keys.is_empty(),
    };

    let value = if is_stream {
        decoder.stream(&bytes)?
    } else {
        decoder.datagram(&bytes)?
    };
    Ok(serde_json::to_string_pretty(&value)?)
}

fn parse_hex(text: &str) -> Result<Vec<u8>, Box<dyn Error>> {
    let digits: Vec<u32> = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::chars)
        .filter(|c| !c.is_whitespace())
        .map(|c| {
            c.to_digit(16)
                .ok_or_else(|| format!("{c:?} is not a hexadecimal digit"))
        })
        .collect::<Result<_, _>>()?;
    let pairs = digits.chunks(2).map(|pair| match pair {
        [high, low] => u8::try_from(high * 16 + low).map_err(|_| "not a byte"),
        _ => Err("an odd number of digits"),
    });
    Ok(pairs.collect::<Result<_, _>>()?)
}

const HELP: &str = "\
Each file becomes a JSON value. `wrap` has the outer layers in their order (label, aes-gcm or encrypt, crc32,
compress). Bytes that are not text are written as \"hex:...\". The exit code is 1 if a file could not be decoded.

Examples, from the directory overlay-gossip/tests/vectors:
  gossip-tools decode plain-04-ping.hex
  gossip-tools decode enc-11-compound_ackResp_user-join.hex --key AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
  tcpdump -r gossip.pcap -x ... | cut -c11- > packet.hex && gossip-tools decode packet.hex";
