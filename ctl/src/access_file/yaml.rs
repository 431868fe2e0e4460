//! A YAML tree whose nodes can be traced back to their lines.
//!
//! serde_norway gives positions only in errors. So the nodes are numbered, and a node's line is
//! found by parsing again and failing at its number.

use std::{cell::Cell, collections::HashSet, fmt};

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::go_syntax::quote;

pub(super) struct Node {
    /// A value in a map has the number of its key.
    pub(super) number: usize,
    /// Its key, if it is in a map.
    pub(super) name: String,
    pub(super) value: Value,
}

pub(super) enum Value {
    Null,
    Integer(i64),
    Text(String),
    Boolean(bool),
    /// A fraction, or an integer that is too large.
    Other,
    List(Vec<Node>),
    Map(Vec<Node>),
}

impl Node {
    pub(super) fn children(&self) -> &[Node] {
        match &self.value {
            Value::List(children) | Value::Map(children) => children,
            _ => &[],
        }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Node> {
        self.children().iter().find(|child| child.name == name)
    }
}

/// Parses one document without duplicate keys. An error is a line and a reason.
pub(super) fn parse(text: &str) -> Result<Node, (usize, String)> {
    let document = |index: usize| serde_norway::Deserializer::from_str(text).nth(index);
    let first = document(0).ok_or((1, "the file is empty".to_owned()))?;
    let root = read(first, None)?;
    match document(1).map(|second| read(second, Some(0))) {
        Some(Err((line, _))) => Err((line, "expected one YAML document, found more".to_owned())),
        _ => Ok(root),
    }
}

/// The line of the node with this number.
pub(super) fn line(text: &str, number: usize) -> usize {
    let stopped = read(serde_norway::Deserializer::from_str(text), Some(number));
    stopped.err().map_or(1, |(line, _)| line)
}

fn read(
    document: serde_norway::Deserializer<'_>,
    stop_at: Option<usize>,
) -> Result<Node, (usize, String)> {
    let reader = Reader {
        count: Cell::new(0),
        stop_at,
    };
    document.deserialize_any(&reader).map_err(|error| {
        let (line, column) = error
            .location()
            .map_or((1, 1), |at| (at.line(), at.column()));
        let position = format!(" at line {line} column {column}");
        (line, error.to_string().replacen(&position, "", 1))
    })
}

/// Builds nodes and numbers them in the order of the text. It fails at the number `stop_at`.
struct Reader {
    count: Cell<usize>,
    stop_at: Option<usize>,
}

impl Reader {
    fn node<E: Error>(&self, value: Value) -> Result<Node, E> {
        let number = self.count.replace(self.count.get() + 1);
        if self.stop_at == Some(number) {
            return Err(E::custom("stopped"));
        }
        let name = String::new();
        Ok(Node {
            number,
            name,
            value,
        })
    }
}

impl<'de> DeserializeSeed<'de> for &Reader {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Node, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Reader {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a plain value; put text in quotes")
    }

    fn visit_none<E: Error>(self) -> Result<Node, E> {
        self.node(Value::Null)
    }

    fn visit_unit<E: Error>(self) -> Result<Node, E> {
        self.node(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Node, E> {
        self.node(Value::Boolean(value))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Node, E> {
        self.node(Value::Other)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Node, E> {
        self.node(Value::Integer(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Node, E> {
        self.node(i64::try_from(value).map_or(Value::Other, Value::Integer))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Node, E> {
        self.node(Value::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let mut node = self.node::<A::Error>(Value::Null)?;
        let mut children = Vec::new();
        while let Some(child) = list.next_element_seed(self)? {
            children.push(child);
        }
        node.value = Value::List(children);
        Ok(node)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut node = self.node::<A::Error>(Value::Null)?;
        let (mut children, mut names) = (Vec::new(), HashSet::new());
        while let Some(mut child) = map.next_key_seed(KeyReader(self, &mut names))? {
            child.value = map.next_value_seed(self)?.value;
            children.push(child);
        }
        node.value = Value::Map(children);
        Ok(node)
    }
}

/// Reads a key as text, even if it looks like a number. The set has the map's earlier keys.
struct KeyReader<'a>(&'a Reader, &'a mut HashSet<String>);

impl<'de> DeserializeSeed<'de> for KeyReader<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Node, D::Error> {
        input.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyReader<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Node, E> {
        if !self.1.insert(name.to_owned()) {
            return Err(E::custom(format!(
                "{} is given twice",
                quote(name.as_bytes())
            )));
        }
        let mut node = self.0.node::<E>(Value::Null)?;
        node.name = name.to_owned();
        Ok(node)
    }
}
