//! Finds the name that the user probably meant.

/// The name that was probably meant: the same with or without the prefix of a stack, or with a typo.
pub(super) fn nearest<'a>(term: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // The comparison takes quadratic time, and a source can have any length.
    let term = without_prefix(term.get(..MAX_TERM_LEN).unwrap_or(term)).to_ascii_lowercase();

    let distances = names.map(|name| {
        let lower = name.to_ascii_lowercase();
        let whole = strsim::osa_distance(&term, &lower);
        let short = strsim::osa_distance(without_stack(&term), without_stack(&lower));
        (whole.min(short), whole, name)
    });
    let (distance, _, name) = distances.min()?;
    (distance <= (term.len() / 3).min(MAX_TYPOS)).then_some(name)
}

fn without_stack(name: &str) -> &str {
    name.split_once('_').map_or(name, |(_, rest)| rest)
}

/// Removes `tasks.`, `all-tasks.` or the number of a replica.
pub(super) fn without_prefix(name: &str) -> &str {
    match name.split_once('.') {
        Some(("tasks" | "all-tasks", rest)) => rest,
        Some((slot, rest)) if slot.parse::<u64>().is_ok() => rest,
        _ => name,
    }
}

const MAX_TYPOS: usize = 2;
const MAX_TERM_LEN: usize = 253;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_name_has_another_stack_or_a_typo() {
        assert_eq!(near("db"), Some("shop_db"));
        assert_eq!(near("tasks.db"), Some("shop_db"));
        assert_eq!(near("shop-db"), Some("shop_db"));
        assert_eq!(near("shop_web"), Some("web"));
        assert_eq!(near("postgers"), Some("postgres"));
        assert_eq!(near("mq"), None);
        assert_eq!(near("example.com"), None);
    }

    fn near(term: &str) -> Option<&'static str> {
        nearest(term, ["shop_db", "postgres", "web"].into_iter())
    }
}
