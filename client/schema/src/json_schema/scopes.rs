//! Bounds the work of compiling a schema that consists of several resources: references, and subschemas with an id.
//!
//! The validator compiles a subschema again for each sequence of resources that leads to it, its *dynamic scope*. A few
//! dozen resources that refer to each other can have billions of them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::graph::{Graph, NodeId, ROOT};

/// The most steps beyond compiling each subschema once. A step is an edge, or a unit of a node's weight.
const REPEATED_STEPS_MAX: usize = 100_000;

/// A sequence of resources.
struct Scope {
    /// The last one.
    resource: Option<usize>,
    length: usize,
    /// The names of the dynamic anchors in all of them.
    anchors: Rc<BTreeSet<usize>>,
}

enum Task {
    /// Compiles `to`, which `from` applies within a scope.
    Enter { from: NodeId, to: NodeId, scope: usize },
    /// Ends the target of a reference, given with its number of anchors.
    Leave((NodeId, usize)),
}

/// Returns whether the validator compiles the schema within [`REPEATED_STEPS_MAX`]. It walks as the compiler does.
pub(super) fn is_cheap_to_compile(graph: &Graph) -> bool {
    let once: usize = graph.nodes.iter().map(|node| node.weight + node.edges.len()).sum();
    let mut scopes = vec![Scope { resource: None, length: 0, anchors: Rc::default() }];
    let mut extensions = BTreeMap::new();
    let mut compiled = BTreeSet::new();
    let mut open = BTreeSet::new();
    let mut pending = vec![Task::Enter { from: ROOT, to: ROOT, scope: 0 }];
    let mut steps = 0;
    while let Some(task) = pending.pop() {
        if steps > once + REPEATED_STEPS_MAX {
            return false;
        }
        let (from, to, mut scope) = match task {
            Task::Enter { from, to, scope } => (from, to, scope),
            Task::Leave(target) => {
                open.remove(&target);
                continue;
            }
        };
        let node = &graph.nodes[to];
        if let Some(resource) = node.resource.filter(|resource| scopes[scope].resource != Some(*resource)) {
            scope = *extensions.entry((scope, resource)).or_insert_with(|| {
                let mut anchors = Rc::clone(&scopes[scope].anchors);
                steps += graph.anchors[resource].len();
                if !graph.anchors[resource].is_subset(&anchors) {
                    steps += anchors.len();
                    Rc::make_mut(&mut anchors).extend(&graph.anchors[resource]);
                }
                let length = scopes[scope].length + 1;
                scopes.push(Scope { resource: Some(resource), length, anchors });
                scopes.len() - 1
            });
        }
        // A cycle of references closes at a target that is being compiled with the same anchors.
        let target = (to, scopes[scope].anchors.len());
        let is_target = node.resource.is_some() && node.parent != Some(from);
        if (is_target && open.contains(&target)) || !compiled.insert((to, scope)) {
            continue;
        }
        if is_target {
            open.insert(target);
            pending.push(Task::Leave(target));
        }
        // The compiler hashes the whole scope for each subschema.
        steps += node.weight + node.edges.len() + scopes[scope].length / 16;
        pending.extend(node.edges.iter().map(|edge| Task::Enter { from: to, to: edge.1, scope }));
    }
    steps <= once + REPEATED_STEPS_MAX
}
