//! Lists of names in the texts of findings.

/// Longer lists end with the number of the other names.
const MAX_NAMES: usize = 4;

/// Sorts names and joins them for the text of a finding, which stays short however many there are.
///
/// Returns "a", "a and b", "a, b and c", or "a, b, c, d and 96 more".
pub fn list_names<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| name.as_ref().into()).collect();
    names.sort();

    if names.len() > MAX_NAMES {
        let others = names.split_off(MAX_NAMES).len();
        names.push(format!("{others} more"));
    }

    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(list_names(["a"]), "a");
        assert_eq!(list_names(["c", "a", "b"]), "a, b and c");
        assert_eq!(list_names(["a"; 100]), "a, a, a, a and 96 more");
    }
}
