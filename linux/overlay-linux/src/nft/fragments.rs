//! A ruleset that is maintained in pieces, so that changing one piece costs only its own size.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use super::ruleset::{Chain, ElementData, Ruleset, Set, TableKey};
use super::value::Value;

/// The union of many small rulesets, each under a key of type `K`. It remembers what has changed, for
/// [`Nft::update_tables`](super::Nft::update_tables).
///
/// Fragments may overlap. Whatever several of them contain exists once, until the last one drops it. If
/// they disagree, a chain gets the rules of each version in the order of the keys, and an element has the
/// data of the lowest key. A set with a [fixed size](Set::with_fixed_size) grows as needed and never shrinks.
///
/// ```
/// use overlay_linux::nft::{Fragments, Ruleset, Set, TableKey, Type};
///
/// let key = TableKey::ip("guard");
/// let mut fragments = Fragments::default();
/// for port in [22_u16, 80, 443] {
///     fragments.take_changes();
///
///     let mut fragment = Ruleset::default();
///     fragment.table(key.clone()).set("open", Set::keys([Type::Port]).member(port));
///     fragments.replace(port, fragment);
/// }
///
/// let (_, added) = fragments.take_changes();
/// assert_eq!(added.tables[&key].sets["open"].elements.len(), 1);
/// assert_eq!(fragments.to_ruleset().tables[&key].sets["open"].elements.len(), 3);
/// ```
#[derive(Debug)]
pub struct Fragments<K> {
    /// What each fragment has contributed. The contents are stored only once, in the union.
    items: BTreeMap<K, Vec<Item>>,
    chains: BTreeMap<Name, Variants<K, Chain>>,
    sets: BTreeMap<Name, SharedSet<K>>,
    before: Journal,
}

/// The table and the name of a chain or a set.
type Name = Arc<(TableKey, String)>;

#[derive(Debug)]
enum Item {
    Chain(Name),
    Set(Name),
    Element(Name, Value),
}

#[derive(Debug)]
struct SharedSet<K> {
    /// Without elements.
    definition: Set,
    /// The number of fragments that have it.
    owners: usize,
    elements: BTreeMap<Value, Variants<K, ElementData>>,
}

/// The distinct versions of an object, each with the sorted keys of the fragments that have it.
#[derive(Debug)]
struct Variants<K, V>(Vec<(V, Vec<K>)>);

/// The union at the last [`Fragments::take_changes`], as far as it may differ now.
#[derive(Debug, Default)]
struct Journal {
    definitions: BTreeMap<Name, Set>,
    chains: BTreeMap<Name, Option<Chain>>,
    elements: BTreeMap<(Name, Value), Option<ElementData>>,
}

impl<K: Clone + Ord> Fragments<K> {
    /// The keys of the fragments that are not empty.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.items.keys()
    }

    /// Adds or replaces a fragment. An empty one removes it.
    pub fn replace(&mut self, key: K, fragment: Ruleset) {
        for item in self.items.remove(&key).unwrap_or_default() {
            self.remove(&key, item);
        }

        let mut items = Vec::new();
        for (table_key, table) in fragment.tables {
            for (name, chain) in table.chains {
                let name = Arc::new((table_key.clone(), name));
                self.add_chain(&key, &name, chain);
                items.push(Item::Chain(name));
            }
            for (name, set) in table.sets {
                let name = Arc::new((table_key.clone(), name));
                let elements = set.elements.keys().cloned();
                items.extend(elements.map(|element| Item::Element(Arc::clone(&name), element)));
                self.add_set(&key, &name, set);
                items.push(Item::Set(name));
            }
        }

        if !items.is_empty() {
            items.shrink_to_fit();
            self.items.insert(key, items);
        }
    }

    /// The whole union.
    pub fn to_ruleset(&self) -> Ruleset {
        let mut ruleset = Ruleset::default();
        for (name, set) in self.used_sets() {
            put_set(&mut ruleset, name, set.to_set());
        }
        for (name, variants) in &self.chains {
            put_chain(&mut ruleset, name, variants.merged());
        }
        ruleset
    }

    /// The union as it was at the previous call and as it is now. Both have the definitions of all sets, but
    /// only those chains and elements that differ.
    pub fn take_changes(&mut self) -> (Ruleset, Ruleset) {
        self.sets.retain(|_, set| set.owners > 0);
        self.note_replaced_sets();
        let before = mem::take(&mut self.before);

        let [mut from, mut to] = [Ruleset::default(), Ruleset::default()];
        for (name, definition) in before.definitions {
            put_set(&mut from, &name, definition);
        }
        for (name, set) in &self.sets {
            put_set(&mut to, name, set.definition.clone());
            self.before
                .definitions
                .insert(Arc::clone(name), set.definition.clone());
        }

        for ((name, key), old) in before.elements {
            let variants = self.sets.get(&name).and_then(|set| set.elements.get(&key));
            let new = variants.and_then(Variants::first).cloned();
            if old != new || is_replaced(&from, &to, &name) {
                put_element(&mut from, &name, key.clone(), old);
                put_element(&mut to, &name, key, new);
            }
        }

        let rebuilt: BTreeSet<&TableKey> = self
            .sets
            .keys()
            .filter(|name| is_replaced(&from, &to, name))
            .map(|name| &name.0)
            .collect();
        for (name, old) in before.chains {
            let new = self.chains.get(&name).and_then(Variants::merged);
            if old != new || rebuilt.contains(&name.0) {
                put_chain(&mut from, &name, old);
                put_chain(&mut to, &name, new);
            }
        }

        self.keep_tables(&mut from, &mut to);
        (from, to)
    }

    /// A table that has no sets would otherwise seem to come or go with its changed chains.
    fn keep_tables(&self, from: &mut Ruleset, to: &mut Ruleset) {
        let keys: BTreeSet<TableKey> = from
            .tables
            .keys()
            .chain(to.tables.keys())
            .cloned()
            .collect();
        for key in keys {
            let changed = to.tables.get(&key);
            let has_other_chains = self
                .chains_of(&key)
                .any(|name| changed.is_none_or(|table| !table.chains.contains_key(&name.1)));
            if has_other_chains {
                from.table(key.clone());
                to.table(key);
            }
        }
    }

    /// A set with a new definition has to be created again, with all its elements and the rules that use it.
    fn note_replaced_sets(&mut self) {
        let mut chains = Vec::new();
        for (name, set) in &self.sets {
            let old = self.before.definitions.get(name);
            if old.is_none_or(|old| *old == set.definition) {
                continue;
            }

            for (key, variants) in &set.elements {
                self.before.note_element(name, key, variants);
            }
            chains.extend(self.chains_of(&name.0).cloned());
        }

        for name in chains {
            self.note_chain(&name);
        }
    }

    fn chains_of(&self, table: &TableKey) -> impl Iterator<Item = &Name> {
        let first = Arc::new((table.clone(), String::new()));
        let following = self.chains.range(first..).map(|(name, _)| name);
        following.take_while(move |name| name.0 == *table)
    }

    /// A set without owners is kept until the changes are taken, so that it retains its size if its only
    /// fragment is being replaced.
    fn used_sets(&self) -> impl Iterator<Item = (&Name, &SharedSet<K>)> {
        self.sets.iter().filter(|(_, set)| set.owners > 0)
    }

    fn add_chain(&mut self, key: &K, name: &Name, mut chain: Chain) {
        for rule in &mut chain.rules {
            rule.statements.shrink_to_fit();
        }
        self.note_chain(name);
        self.chains
            .entry(Arc::clone(name))
            .or_default()
            .add(key, chain);
    }

    fn add_set(&mut self, key: &K, name: &Name, mut definition: Set) {
        let elements = mem::take(&mut definition.elements);
        let set = self
            .sets
            .entry(Arc::clone(name))
            .or_insert_with(|| SharedSet {
                definition: definition.clone(),
                owners: 0,
                elements: BTreeMap::new(),
            });
        set.owners += 1;

        for (element, data) in elements {
            let variants = set.elements.entry(element.clone()).or_default();
            self.before.note_element(name, &element, variants);
            variants.add(key, data);
        }

        if definition.size.is_some() && definition.timeout.is_none() {
            let needed = u32::try_from(set.elements.len().next_power_of_two()).ok();
            definition.size = definition.size.max(set.definition.size).max(needed);
        }
        set.definition = definition;
    }

    fn remove(&mut self, key: &K, item: Item) {
        match item {
            Item::Chain(name) => {
                self.note_chain(&name);
                if self
                    .chains
                    .get_mut(&name)
                    .is_some_and(|variants| variants.remove(key))
                {
                    self.chains.remove(&name);
                }
            }
            Item::Set(name) => {
                if let Some(set) = self.sets.get_mut(&name) {
                    set.owners -= 1;
                }
            }
            Item::Element(name, element) => {
                if let Some(set) = self.sets.get_mut(&name)
                    && let Some(variants) = set.elements.get_mut(&element)
                {
                    self.before.note_element(&name, &element, variants);
                    if variants.remove(key) {
                        set.elements.remove(&element);
                    }
                }
            }
        }
    }

    fn note_chain(&mut self, name: &Name) {
        let entry = self.before.chains.entry(Arc::clone(name));
        entry.or_insert_with(|| self.chains.get(name).and_then(Variants::merged));
    }
}

impl<K> Default for Fragments<K> {
    fn default() -> Self {
        Self {
            items: BTreeMap::new(),
            chains: BTreeMap::new(),
            sets: BTreeMap::new(),
            before: Journal::default(),
        }
    }
}

impl Journal {
    fn note_element<K: Clone + Ord>(
        &mut self,
        set: &Name,
        key: &Value,
        variants: &Variants<K, ElementData>,
    ) {
        let entry = self.elements.entry((Arc::clone(set), key.clone()));
        entry.or_insert_with(|| variants.first().cloned());
    }
}

impl<K: Clone + Ord> SharedSet<K> {
    fn to_set(&self) -> Set {
        let elements = self.elements.iter();
        Set {
            elements: elements
                .filter_map(|(key, variants)| Some((key.clone(), variants.first()?.clone())))
                .collect(),
            ..self.definition.clone()
        }
    }
}

impl<K: Clone + Ord, V: PartialEq> Variants<K, V> {
    fn first(&self) -> Option<&V> {
        self.0.first().map(|(value, _)| value)
    }

    fn add(&mut self, key: &K, value: V) {
        match self.0.iter_mut().find(|(other, _)| *other == value) {
            Some((_, keys)) => keys.insert(keys.partition_point(|other| other < key), key.clone()),
            None => {
                self.0.reserve_exact(1);
                self.0.push((value, vec![key.clone()]));
            }
        }
        self.sort();
    }

    /// Returns whether no fragment has the object any more.
    fn remove(&mut self, key: &K) -> bool {
        self.0.retain_mut(|(_, keys)| {
            if let Ok(position) = keys.binary_search(key) {
                keys.remove(position);
            }
            !keys.is_empty()
        });
        self.sort();
        self.0.is_empty()
    }

    /// The union must not depend on the order in which the fragments were added.
    fn sort(&mut self) {
        self.0
            .sort_by(|(_, one), (_, other)| one.first().cmp(&other.first()));
    }
}

impl<K: Clone + Ord> Variants<K, Chain> {
    fn merged(&self) -> Option<Chain> {
        Some(Chain {
            base: self.first()?.base.clone(),
            rules: self
                .0
                .iter()
                .flat_map(|(chain, _)| &chain.rules)
                .cloned()
                .collect(),
        })
    }
}

impl<K, V> Default for Variants<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// Whether both rulesets have the set, with different definitions.
fn is_replaced(from: &Ruleset, to: &Ruleset, name: &Name) -> bool {
    let [old, new] = [from, to].map(|ruleset| ruleset.tables.get(&name.0)?.sets.get(&name.1));
    old.zip(new)
        .is_some_and(|(old, new)| !old.has_same_definition(new))
}

fn put_set(ruleset: &mut Ruleset, name: &Name, set: Set) {
    ruleset.table(name.0.clone()).set(name.1.clone(), set);
}

fn put_chain(ruleset: &mut Ruleset, name: &Name, chain: Option<Chain>) {
    if let Some(chain) = chain {
        ruleset.table(name.0.clone()).chain(name.1.clone(), chain);
    }
}

fn put_element(ruleset: &mut Ruleset, name: &Name, key: Value, data: Option<ElementData>) {
    let table = ruleset.tables.get_mut(&name.0);
    if let Some((set, data)) = table
        .and_then(|table| table.sets.get_mut(&name.1))
        .zip(data)
    {
        set.elements.insert(key, data);
    }
}
