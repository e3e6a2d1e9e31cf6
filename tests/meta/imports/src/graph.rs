//! The dependency graph between sibling modules, and the rules that are checked on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::path::Path;

use crate::modules::{Definition, ModuleTree, Segments};

/// Dependencies between the modules of one crate.
///
/// A reference from `a::x` to `b::y` is an edge from `a` to `b`, the children of their closest common
/// ancestor. References between a module and its own descendants are not edges.
pub(crate) struct Graph {
    tree: ModuleTree,
    /// For each dependency between two modules, the references in the source that cause it.
    edges: BTreeMap<(Segments, Segments), BTreeSet<Reference>>,
}

impl Graph {
    /// Builds the graph of the crate whose root file is `root`.
    pub(crate) fn load(root: &Path) -> Self {
        let tree = ModuleTree::load(root);
        let mut edges = BTreeMap::<_, BTreeSet<_>>::new();
        for (from, module) in &tree.modules {
            for to in module.references.iter().filter_map(|path| tree.resolve(from, path)) {
                let Some(fork) = from.iter().zip(&to.module).position(|(left, right)| left != right) else {
                    continue;
                };
                let edge = (from[..=fork].to_vec(), to.module[..=fork].to_vec());
                edges.entry(edge).or_default().insert(Reference { from: from.clone(), to });
            }
        }
        Self { tree, edges }
    }

    pub(crate) fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// Returns the forbidden cycles, each as a strongly connected component.
    pub(crate) fn cycles(&self) -> BTreeSet<BTreeSet<&Segments>> {
        let reachable: BTreeMap<_, _> =
            self.tree.modules.keys().map(|module| (module, self.reachable_from(module))).collect();
        let mut cycles = BTreeSet::new();
        for (module, targets) in &reachable {
            let component: BTreeSet<_> =
                targets.iter().copied().filter(|target| reachable[target].contains(module)).collect();
            if !component.is_empty() && !self.implements_one_type(&component) {
                cycles.insert(component);
            }
        }
        cycles
    }

    /// Lists the modules of a cycle and the references between them.
    pub(crate) fn describe(&self, cycle: &BTreeSet<&Segments>) -> String {
        let names: Vec<_> = cycle.iter().map(|module| module.join("::")).collect();
        let mut text = format!("cycle between {}\n", names.join(", "));
        for reference in self.references_within(cycle) {
            writeln!(text, "    {reference}").unwrap();
        }
        text
    }

    /// Returns the references from a top-level module to one that the crate root declares after it.
    pub(crate) fn references_to_later_modules(&self) -> Vec<String> {
        let order = &self.tree.modules[&Segments::new()].children;
        let later = order
            .iter()
            .enumerate()
            .flat_map(|(index, from)| order[index + 1..].iter().map(move |to| (from, to)));
        later.flat_map(|(from, to)| self.references(from, to)).collect()
    }

    /// Returns the references from one top-level module to another. Panics if either does not exist.
    pub(crate) fn references(&self, from: &str, to: &str) -> Vec<String> {
        let edge = (vec![from.to_owned()], vec![to.to_owned()]);
        for module in [&edge.0, &edge.1] {
            assert!(self.tree.modules.contains_key(module), "there is no module {module:?}");
        }
        self.edges.get(&edge).into_iter().flatten().map(Reference::to_string).collect()
    }

    fn reachable_from(&self, start: &Segments) -> BTreeSet<&Segments> {
        let mut reached = BTreeSet::new();
        let mut queue = vec![start];
        while let Some(module) = queue.pop() {
            for (from, to) in self.edges.keys() {
                if from == module && reached.insert(to) {
                    queue.push(to);
                }
            }
        }
        reached
    }

    /// Returns the references that are part of a cycle.
    fn references_within(&self, cycle: &BTreeSet<&Segments>) -> Vec<&Reference> {
        let edges = self.edges.iter().filter(|((from, to), _)| cycle.contains(from) && cycle.contains(to));
        edges.flat_map(|(_, references)| references).collect()
    }

    /// Returns whether there is one type that every file in the cycle defines or has an inherent `impl` block
    /// for.
    fn implements_one_type(&self, cycle: &BTreeSet<&Segments>) -> bool {
        let references = self.references_within(cycle);
        let files: BTreeSet<_> =
            references.iter().flat_map(|reference| [&reference.from, &reference.to.module]).collect();
        let types = files.into_iter().map(|path| {
            let module = &self.tree.modules[path];
            let defined =
                module.items.iter().map(|item| Definition { module: path.clone(), item: Some(item.clone()) });
            let extended = module.extended_types.iter().filter_map(|name| self.tree.resolve(path, name));
            defined.chain(extended).collect::<BTreeSet<_>>()
        });
        types.reduce(|shared, own| &shared & &own).is_some_and(|shared| !shared.is_empty())
    }
}

/// The use of a name that another module defines.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reference {
    from: Segments,
    to: Definition,
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} uses {}", self.from.join("::"), self.to.module.join("::"))?;
        self.to.item.iter().try_for_each(|item| write!(f, "::{item}"))
    }
}
