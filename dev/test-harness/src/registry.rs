//! The tests of this binary, as `#[test]` registers them.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// A test and its options. Each option of `#[test(…)]` is a method.
#[derive(Debug)]
pub struct Test {
    path: &'static str,
    file: &'static str,
    pub(crate) function: fn() -> ExitCode,
    pub(crate) privileges: Privileges,
    pub(crate) programs: &'static [&'static str],
    pub(crate) runs_alone: bool,
    pub(crate) is_slow: bool,
    pub(crate) is_variant: bool,
    pub(crate) ignore_reason: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Privileges {
    Unchanged,
    Namespaces,
    OrdinaryUser,
    Root,
}

inventory::collect!(Test);

#[expect(missing_docs, reason = "the README describes the options")]
impl Test {
    pub const fn new(path: &'static str, file: &'static str, function: fn() -> ExitCode) -> Self {
        Self {
            path,
            file,
            function,
            privileges: Privileges::Unchanged,
            programs: &[],
            runs_alone: false,
            is_slow: false,
            is_variant: false,
            ignore_reason: None,
        }
    }

    pub const fn namespaces(mut self) -> Self {
        self.privileges = Privileges::Namespaces;
        self
    }

    pub const fn ordinary_user(mut self) -> Self {
        self.privileges = Privileges::OrdinaryUser;
        self
    }

    pub const fn root(mut self) -> Self {
        self.privileges = Privileges::Root;
        self
    }

    pub const fn programs(mut self, programs: &'static [&'static str]) -> Self {
        self.programs = programs;
        self
    }

    pub const fn alone(mut self) -> Self {
        self.runs_alone = true;
        self
    }

    pub const fn slow(mut self) -> Self {
        self.is_slow = true;
        self
    }

    pub const fn variant(mut self) -> Self {
        self.is_variant = true;
        self.slow()
    }

    pub const fn ignore(mut self, reason: &'static str) -> Self {
        self.ignore_reason = Some(reason);
        self
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        inventory::iter::<Self>.into_iter()
    }

    /// The path without the name of the crate, as in the standard harness.
    pub(crate) fn name(&self) -> &'static str {
        self.path
            .split_once("::")
            .map_or(self.path, |(_, name)| name)
    }

    /// The name after that of the package, for lists that cover several binaries.
    pub(crate) fn full_name(&self) -> String {
        match std::env::var("CARGO_PKG_NAME") {
            Ok(package) => format!("{package} {}", self.name()),
            Err(_) => self.name().to_owned(),
        }
    }

    pub(crate) fn is_unit_test(&self) -> bool {
        Path::new(self.file).iter().any(|folder| folder == "src")
    }

    /// How long the test may take on an idle machine.
    pub(crate) fn timeout(&self) -> Duration {
        let minutes = match (self.ignore_reason, self.is_slow) {
            (Some(_), _) => 60,
            (None, true) => 5,
            (None, false) => 2,
        };
        Duration::from_secs(minutes * 60)
    }

    pub(crate) fn has_requirements(&self) -> bool {
        self.privileges != Privileges::Unchanged || !self.programs.is_empty()
    }
}
