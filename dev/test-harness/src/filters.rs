//! Several name filters in one run, as the standard harness allows. libtest-mimic takes only one.

use libtest_mimic::{Arguments, Trial};

/// Splits a command line, which starts with the program, into its options and its name filters.
pub(crate) fn parse(mut words: impl Iterator<Item = String>) -> (Arguments, Vec<String>) {
    let mut options = Vec::from_iter(words.next());
    let mut filters = Vec::new();
    while let Some(word) = words.next() {
        if OPTIONS_WITH_VALUE.contains(&word.as_str()) {
            options.push(word);
            options.extend(words.next());
        } else if word.starts_with('-') {
            options.push(word);
        } else {
            filters.push(word);
        }
    }
    (Arguments::from_iter(options), filters)
}

/// Makes `args` skip the trials that match none of the filters, so that they count as filtered out.
pub(crate) fn apply(filters: &[String], trials: &[Trial], args: &mut Arguments) {
    if filters.is_empty() {
        return;
    }

    let mut skipped: Vec<&Trial> = trials.iter().collect();
    for filter in filters {
        args.filter = Some(filter.clone());
        skipped.retain(|trial| args.is_filtered_out(trial));
    }

    args.filter = None;
    args.exact = true;
    args.skip = skipped
        .iter()
        .map(|trial| trial.name().to_owned())
        .collect();
}

const OPTIONS_WITH_VALUE: [&str; 6] = [
    "--color",
    "--format",
    "--logfile",
    "--skip",
    "--test-threads",
    "-Z",
];
