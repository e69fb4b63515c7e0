//! Interns the owner keys that cannot be stored as numeric ids.

use std::{collections::BTreeMap, sync::Arc};

/// Maps strings to reference-counted numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interner {
    numbers: BTreeMap<Arc<str>, u64>,
    texts: BTreeMap<u64, (Arc<str>, u32)>,
    last: u64,
}

impl Interner {
    pub(crate) fn number(&self, text: &str) -> Option<u64> {
        self.numbers.get(text).copied()
    }

    pub(crate) fn text(&self, number: u64) -> Arc<str> {
        debug_assert!(self.texts.contains_key(&number));
        self.texts
            .get(&number)
            .map_or_else(|| "".into(), |(text, _)| text.clone())
    }

    /// Takes a reference to `text` and returns its number.
    pub(crate) fn add(&mut self, text: &Arc<str>) -> u64 {
        let number = match self.numbers.get(text) {
            Some(number) => *number,
            None => {
                self.last += 1;
                self.numbers.insert(text.clone(), self.last);
                self.last
            }
        };

        let (_, uses) = self
            .texts
            .entry(number)
            .or_insert_with(|| (text.clone(), 0));
        *uses += 1;
        number
    }

    /// Drops a reference, forgetting the string when none are left.
    pub(crate) fn remove(&mut self, number: u64) {
        let Some((text, uses)) = self.texts.get_mut(&number) else {
            debug_assert!(false, "text {number} was removed more often than added");
            return;
        };

        *uses -= 1;
        if *uses == 0 {
            self.numbers.remove(text);
            self.texts.remove(&number);
        }
    }

    /// Whether the reference counts match `counts` exactly.
    pub(crate) fn has_counts(&self, counts: &BTreeMap<u64, u32>) -> bool {
        let uses = self.texts.iter().map(|(number, (_, uses))| (number, uses));
        uses.eq(counts.iter()) && self.numbers.len() == self.texts.len()
    }
}
