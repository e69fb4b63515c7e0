//! Which nodes consider which ones up, with counters, so that agreement can be checked after each
//! step.

#[derive(Debug, Default)]
pub(super) struct Views {
    /// For each observer a bit set of the nodes that it considers up.
    rows: Vec<Vec<u64>>,
    running: Vec<bool>,
    /// For each node, the number of running observers that consider it up.
    observers: Vec<usize>,
    running_count: usize,
    /// Pairs of a running observer and a node whose state it does not know correctly.
    errors: usize,
}

impl Views {
    pub(super) fn add_node(&mut self) {
        self.rows.push(Vec::new());
        self.running.push(false);
        self.observers.push(0);
    }

    /// A node has started. It knows only itself.
    pub(super) fn start(&mut self, node: usize) {
        self.rows[node].clear();
        self.running[node] = true;
        self.running_count += 1;
        // Other nodes that considered it up were wrong and are right now; all others are wrong now.
        // It is wrong about all others.
        let others = self.running_count - 1;
        self.errors = self.errors + others - 2 * self.observers[node] + others;
        self.errors += 1; // `set` corrects it
        self.set(node, node, true);
    }

    pub(super) fn stop(&mut self, node: usize) {
        for subject in 0..self.running.len() {
            let is_up = self.get(node, subject);
            if is_up {
                self.observers[subject] -= 1;
            }
            self.errors -= usize::from(is_up != self.running[subject]);
        }
        self.rows[node].clear();
        self.running[node] = false;
        self.running_count -= 1;
        // Observers that consider it up are wrong now; the others were wrong and are right now.
        self.errors =
            self.errors + self.observers[node] - (self.running_count - self.observers[node]);
    }

    pub(super) fn set(&mut self, observer: usize, subject: usize, is_up: bool) {
        let word = subject / 64;
        let bit = 1u64 << (subject % 64);
        let row = &mut self.rows[observer];
        if row.len() <= word {
            row.resize(word + 1, 0);
        }
        if (row[word] & bit != 0) == is_up {
            return;
        }
        row[word] ^= bit;
        if is_up {
            self.observers[subject] += 1;
        } else {
            self.observers[subject] -= 1;
        }
        if is_up == self.running[subject] {
            self.errors -= 1;
        } else {
            self.errors += 1;
        }
    }

    /// All nodes run and know each other.
    pub(super) fn set_all_connected(&mut self) {
        let count = self.rows.len();
        for row in &mut self.rows {
            *row = vec![u64::MAX; count.div_ceil(64)];
            if !count.is_multiple_of(64)
                && let Some(last) = row.last_mut()
            {
                *last = (1u64 << (count % 64)) - 1;
            }
        }
        self.observers = vec![count; count];
        self.errors = 0;
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn errors(&self) -> usize {
        self.errors
    }

    /// Number of running nodes that consider this one up.
    pub(super) fn observers(&self, node: usize) -> usize {
        self.observers[node]
    }

    fn get(&self, observer: usize, subject: usize) -> bool {
        self.rows[observer]
            .get(subject / 64)
            .is_some_and(|word| word & (1u64 << (subject % 64)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_number_of_errors_is_correct_after_random_changes() {
        let mut rng = StdRng::seed_from_u64(3);
        let mut views = Views::default();
        let count = 70;
        for _ in 0..count {
            views.add_node();
        }

        for _ in 0..4000 {
            let i = rng.random_range(0..count);
            let j = rng.random_range(0..count);
            match (rng.random_range(0..6), views.running[i]) {
                (0, true) => views.stop(i),
                (_, false) => views.start(i),
                (n, true) => views.set(i, j, n % 2 == 0),
            }

            let running = (0..count).filter(|i| views.running[*i]);
            let pairs = running.flat_map(|i| (0..count).map(move |j| (i, j)));
            let errors = pairs
                .filter(|(i, j)| views.get(*i, *j) != views.running[*j])
                .count();
            assert_eq!(views.errors(), errors);
        }
    }
}
