//! A flat list of the values of a record, with their positions.

use std::collections::BTreeMap;
use std::ops::Range;

use super::plan::Address;
use super::{Member, Value};

/// The values of a record in their order, each before its parts. A union and its content are one node.
pub(super) struct Outline<'a> {
    pub nodes: Vec<Node<'a>>,
    /// The nodes at each place of the schema. All items of a list have the same place.
    places: Vec<Vec<usize>>,
    by_address: BTreeMap<Address, usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub value: &'a Value<'a>,
    pub parent: Option<usize>,
    pub place: usize,
    step: Step<'a>,
    /// The index behind the last part of this value.
    end: usize,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Root,
    Item(usize),
    Entry(&'a Member<'a>),
    Field(&'a Member<'a>),
}

/// The number of each place, by the place of its parent, the name of its field, and the name of its branch.
type PlaceNumbers<'a> = BTreeMap<(Option<usize>, &'a str, &'a str), usize>;

impl<'a> Node<'a> {
    pub(super) fn address(self) -> Address {
        Address::of(self.value)
    }

    /// Returns the value without the union around it.
    pub(super) fn content(self) -> &'a Value<'a> {
        match self.value {
            Value::Branch(branch) => &branch.member.value,
            other => other,
        }
    }

    pub(super) fn field(self) -> Option<&'a Member<'a>> {
        if let Step::Field(member) = self.step { Some(member) } else { None }
    }
}

impl<'a> Outline<'a> {
    pub(super) fn new(root: &'a Value<'a>) -> Self {
        let mut outline = Outline { nodes: Vec::new(), places: Vec::new(), by_address: BTreeMap::new() };
        outline.add(root, None, Step::Root, &mut PlaceNumbers::new());
        outline
    }

    fn add(
        &mut self,
        value: &'a Value<'a>,
        parent: Option<usize>,
        step: Step<'a>,
        numbers: &mut PlaceNumbers<'a>,
    ) {
        let field = if let Step::Field(member) = step { &*member.name } else { "" };
        let branch = if let Value::Branch(branch) = value { &*branch.member.name } else { "" };
        let parent_place = parent.map(|parent| self.nodes[parent].place);
        let place = *numbers.entry((parent_place, field, branch)).or_insert(self.places.len());
        if place == self.places.len() {
            self.places.push(Vec::new());
        }
        let index = self.nodes.len();
        let node = Node { value, parent, place, step, end: index };
        self.nodes.push(node);
        self.places[place].push(index);
        self.by_address.insert(node.address(), index);
        self.by_address.insert(Address::of(node.content()), index);
        match node.content() {
            Value::List(items) => {
                for (position, item) in items.iter().enumerate() {
                    self.add(item, Some(index), Step::Item(position), numbers);
                }
            }
            Value::Map(members) => {
                for member in members {
                    self.add(&member.value, Some(index), Step::Entry(member), numbers);
                }
            }
            Value::Record(members) => {
                for member in members {
                    self.add(&member.value, Some(index), Step::Field(member), numbers);
                }
            }
            _ => {}
        }
        self.nodes[index].end = self.nodes.len();
    }

    pub(super) fn find(&self, address: Address) -> Option<usize> {
        self.by_address.get(&address).copied()
    }

    /// Returns the node and its parts at any depth.
    pub(super) fn subtree(&self, node: usize) -> Range<usize> {
        node..self.nodes[node].end
    }

    pub(super) fn children(&self, node: usize) -> Vec<usize> {
        let mut children = Vec::new();
        let mut child = node + 1;
        while child < self.nodes[node].end {
            children.push(child);
            child = self.nodes[child].end;
        }
        children
    }

    /// Returns all nodes at the place of this node.
    pub(super) fn peers(&self, node: usize) -> &[usize] {
        &self.places[self.nodes[node].place]
    }

    /// Returns a path such as `$.lines[3].price`.
    pub(super) fn path(&self, node: usize) -> String {
        let node = self.nodes[node];
        let parent = node.parent.map(|parent| self.path(parent)).unwrap_or_default();
        match node.step {
            Step::Root => "$".to_owned(),
            Step::Item(position) => format!("{parent}[{position}]"),
            Step::Entry(member) | Step::Field(member) => format!("{parent}.{:.60}", member.name),
        }
    }
}
