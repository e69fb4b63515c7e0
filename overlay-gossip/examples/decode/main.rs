//! Prints the content of memberlist and serf packets as JSON.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "prints to the terminal"
)]

mod layers;
mod value;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use overlay_gossip::Key;
use overlay_gossip::wire::Envelope;

const HELP: &str = "\
decode: prints the content of memberlist and serf packets as JSON

usage: decode FILE.hex... [--key BASE64] [--stream]

  FILE.hex      the bytes as hexadecimal digits; spaces and lines that start with # are ignored
  --key BASE64  decrypts packets (AES-GCM; 16, 24 or 32 bytes); may be repeated
  --stream      the bytes are one direction of a TCP stream, not a datagram; default if the name contains -stream

Each file becomes a JSON value. `wrap` has the outer layers in their order (label, aes-gcm or encrypt, crc32,
compress). Bytes that are not text are written as \"hex:...\". The exit code is 1 if a file could not be decoded.

examples, from the directory overlay-gossip:
  decode tests/vectors/plain-04-ping.hex
  decode tests/vectors/enc-11-compound_ackResp_user-join.hex --key AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
  tcpdump -r gossip.pcap -x ... | cut -c11- > packet.hex && decode packet.hex";

fn main() -> ExitCode {
    let mut files = Vec::new();
    let (mut keys, mut is_stream) = (Vec::new(), false);
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-h" | "--help" => {
                println!("{HELP}");
                return ExitCode::SUCCESS;
            }
            "--stream" => is_stream = true,
            "--key" => match args.next().map(|text| Key::from_base64(&text)) {
                Some(Ok(key)) => keys.push(key),
                Some(Err(error)) => return fail(&format!("--key: {error}")),
                None => return fail("--key needs a value"),
            },
            option if option.starts_with('-') => return fail(&format!("no option {option}")),
            file => files.push(file.to_owned()),
        }
    }
    if files.is_empty() {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vectors/plain-04-ping.hex");
        files.push(example.display().to_string());
        eprintln!(
            "decode: no file given (see --help); using {}",
            example.display()
        );
    }
    let mut code = ExitCode::SUCCESS;
    for file in &files {
        let is_stream = is_stream || file.contains("-stream");
        match decode(file, &keys, is_stream) {
            Ok(json) => println!("{json}"),
            Err(error) => {
                eprintln!("decode: {file}: {error}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn decode(file: &str, keys: &[Key], is_stream: bool) -> Result<String, Box<dyn Error>> {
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
    let digits = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::chars);
    let digits: Vec<u32> = digits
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

fn fail(message: &str) -> ExitCode {
    eprintln!("decode: {message} (see --help)");
    ExitCode::from(2)
}
