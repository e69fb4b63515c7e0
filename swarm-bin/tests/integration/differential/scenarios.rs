//! Generates services from the options of `docker service create` and their samples in
//! `options.txt`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// The options of one service, in the syntax of the shell.
#[derive(Clone, Debug)]
pub struct Scenario(pub String);

/// The samples of all options that are compared.
pub struct Samples(Vec<Sample>);

#[derive(Clone, Debug)]
struct Sample {
    arguments: &'static str,
    /// Samples that begin with one of these cannot be in the same service.
    conflicts: Vec<String>,
}

impl Samples {
    /// Panics if `options.txt` lacks an option of this output of `docker service create --help`.
    pub fn for_help(help: &str) -> Self {
        let options = parse_help(help);
        assert!(options.contains_key("--hostname"), "cannot parse {help}");

        let lines = include_str!("options.txt").lines();
        let lines: Vec<&str> = lines.filter(|line| line.starts_with("--")).collect();
        let mut missing: Vec<&str> = options.keys().copied().collect();
        missing.retain(|option| lines.iter().all(|line| first_word(line) != *option));
        assert!(
            missing.is_empty(),
            "options.txt needs a sample for {missing:?}, or a reason why they are not compared"
        );

        let samples = lines
            .iter()
            .filter_map(|line| Sample::parse(line, &options));
        Self(samples.collect())
    }

    /// Few services that together have every sample.
    pub fn packed(&self) -> Vec<Scenario> {
        let mut services: Vec<Vec<&Sample>> = Vec::new();
        for sample in &self.0 {
            match services.iter_mut().find(|service| sample.fits(service)) {
                Some(service) => service.push(sample),
                None => services.push(vec![sample]),
            }
        }
        services
            .iter()
            .map(|service| Scenario::new(service))
            .collect()
    }

    /// One service for each sample, so that no other option hides its effect.
    pub fn separate(&self) -> Vec<Scenario> {
        self.0
            .iter()
            .map(|option| Scenario::new(&[option]))
            .collect()
    }

    /// Services with random combinations of samples.
    pub fn combined(&self, count: usize, seed: u64) -> Vec<Scenario> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut samples: Vec<&Sample> = self.0.iter().collect();
        let mut scenarios = Vec::new();

        for _ in 0..count {
            samples.shuffle(&mut random);
            let mut service = Vec::new();
            for sample in samples.iter().take(random.random_range(2..40)) {
                if sample.fits(&service) {
                    service.push(*sample);
                }
            }
            scenarios.push(Scenario::new(&service));
        }
        scenarios
    }
}

impl Scenario {
    /// Unless a sample chooses the networks, the service shares one with the peer.
    fn new(samples: &[&Sample]) -> Self {
        let mut arguments: Vec<&str> = samples.iter().map(|sample| sample.arguments).collect();
        if !arguments
            .iter()
            .any(|argument| argument.starts_with("--network"))
        {
            arguments.push("--network front");
        }
        Self(arguments.join(" "))
    }

    /// The options, or a description if there are none.
    pub fn describe(&self) -> &str {
        if self.0.is_empty() {
            NO_OPTIONS
        } else {
            &self.0
        }
    }

    /// Whether the swarm lets the tasks exit without replacing them.
    pub fn runs_once(&self) -> bool {
        self.is_job() || self.0.contains("EXIT_CODE")
    }

    pub fn is_job(&self) -> bool {
        self.0.contains("-job")
    }

    /// Whether the service has options that only show their effect in an update.
    pub fn needs_update(&self) -> bool {
        self.0.contains("--update-")
    }
}

impl Sample {
    /// Returns `None` for an option that is not compared.
    fn parse(line: &'static str, options: &BTreeMap<&str, &str>) -> Option<Self> {
        let (arguments, remark) = line.split_once(" | ").unwrap_or((line, ""));
        let mut conflicts = match (remark, remark.strip_prefix("not with ")) {
            (_, Some(list)) => list.split(", ").map(str::to_owned).collect(),
            ("alone", _) => vec!["--".to_owned()],
            ("", _) => Vec::new(),
            _ if remark.starts_with("not compared: ") => return None,
            _ => panic!("options.txt: cannot parse `{line}`"),
        };

        // A second value would replace the first one, unless the option takes a list.
        let option = first_word(arguments);
        if !LIST_TYPES.contains(&options[option]) {
            conflicts.push(format!("{option} "));
        }
        Some(Self {
            arguments,
            conflicts,
        })
    }

    fn fits(&self, service: &[&Self]) -> bool {
        let conflicts = |other: &&Self| self.excludes(other) || other.excludes(self);
        !service.iter().any(conflicts)
    }

    fn excludes(&self, other: &Self) -> bool {
        self.conflicts
            .iter()
            .any(|prefix| other.arguments.starts_with(prefix))
    }
}

/// Returns each option with the type of its value, which is empty for a flag.
fn parse_help(help: &str) -> BTreeMap<&str, &str> {
    let mut options = BTreeMap::new();
    for line in help.lines() {
        // The options are in one column. Further right, a description may mention another option.
        if let Some(rest) = line.get(6..).filter(|rest| rest.starts_with("--")) {
            let mut words = rest.split(' ');
            options.insert(words.next().unwrap(), words.next().unwrap_or_default());
        }
    }
    options
}

fn first_word(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

pub const NO_OPTIONS: &str = "no options";

/// The types, as the help calls them, of the options that can be repeated.
const LIST_TYPES: [&str; 8] = [
    "config", "list", "mount", "network", "port", "pref", "secret", "ulimit",
];
