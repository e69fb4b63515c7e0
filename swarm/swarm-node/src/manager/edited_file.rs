//! Undoes what an editor or a transfer in text mode does to a backup or an export.

/// Returns what a file may have contained before it gained a byte order mark, CRLF line endings or white space
/// at its end. The caller's checksum decides between the candidates, of which the likeliest comes first.
///
/// The original must begin with a line of text that ends in a plain line feed. The rest may be binary.
#[cfg_attr(
    not(feature = "unstable"),
    expect(unreachable_pub, reason = "`unstable` exports it")
)]
pub fn candidate_originals(file: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);

    let mut lines = file.split_inclusive(|byte| *byte == b'\n').peekable();
    let has_crlf = lines.peek().is_some_and(|first| first.ends_with(b"\r\n"));
    let mut content = Vec::with_capacity(file.len());
    for line in lines {
        match line.strip_suffix(b"\r\n").filter(|_| has_crlf) {
            Some(text) => content.extend(text.iter().chain(b"\n")),
            None => content.extend(line),
        }
    }

    // Binary content can itself end with bytes that look like white space.
    let (trimmed, whole) = (content.trim_ascii_end().len(), content.len());
    let shorter = (trimmed..whole).take(MAX_OWN_WHITE_SPACE + 1);
    std::iter::once(whole)
        .chain(shorter)
        .map(move |len| content.split_at(len).0.to_vec())
}

/// One random file in ten million ends with more.
const MAX_OWN_WHITE_SPACE: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_is_among_the_candidates() {
        for end in ["", "\n", "\r", "\r\n", " \n"] {
            let original = format!("header\n\0\r\n\r\n\n\x01{end}");
            assert_eq!(
                candidate_originals(original.as_bytes()).next().unwrap(),
                original.as_bytes()
            );

            for added in ["", "\n", "\n\n\n\n\n\n"] {
                let longer = format!("{original}{added}");
                let crlf = longer.replace('\n', "\r\n");
                for saved in [
                    format!("\u{feff}{longer}"),
                    format!("\u{feff}{crlf}"),
                    longer,
                    crlf,
                ] {
                    let mut candidates = candidate_originals(saved.as_bytes());
                    assert!(
                        candidates.any(|candidate| candidate == original.as_bytes()),
                        "{saved:?}"
                    );
                }
            }
        }
    }
}
