//! A YAML text as a small tree in which every node knows its line and column.
//!
//! Invariant: a tree is at most [`DEPTH_MAX`] deep, holds no key twice in one map, and aliases add at most
//! [`COPIED_BYTES_MAX`] to it. Tags are refused. Scalars stay text; the reader of each field interprets them.

use std::collections::BTreeMap;
use std::fmt;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle};

use super::error::{Position, Report, quoted};
use super::fields::one_or_many;

/// Bytes of one rule file, which must fit into one Raft entry. A longer one is refused unread.
pub const FILE_BYTES_MAX: usize = 3 << 20;

/// The same for programs below feature level 4.
const LEVEL_3_FILE_BYTES_MAX: usize = 1 << 20;

/// Memory that the copies for anchors and aliases may take. Past it the file is refused.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// Deepest nesting; each level of envoyproxy/ratelimit descriptors takes two. Past it the file is refused.
pub(super) const DEPTH_MAX: usize = 48;

/// Most keys in one map. No map of a rule file needs more; a duplicate is looked for among all of them.
pub(super) const MAP_LEN_MAX: usize = 128;

/// One value and where it is.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) at: Position,
    pub(super) value: Value,
    /// Whether YAML takes the scalar as a string even if it looks like a number.
    pub(super) quoted: bool,
}

/// A document that is not empty, and where it begins.
pub(super) struct Document {
    pub(super) at: Position,
    pub(super) root: Node,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
    /// Text, as it counts after quotes and escapes.
    Scalar(String),
    /// Nothing, `~` or `null`, unquoted.
    Null,
    List(Vec<Node>),
    Map(Vec<Entry>),
    /// An invalid value whose error has been reported already.
    Invalid,
}

/// One key and its value in a map.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) at: Position,
    pub(super) node: Node,
    /// A later `<<` of its map has this key too. YAML keeps this entry, but some parsers take the merged one.
    pub(super) precedes_merged_key: bool,
}

impl Entry {
    pub(super) const fn new(key: String, at: Position, node: Node) -> Self {
        Self { key, at, node, precedes_merged_key: false }
    }
}

impl Value {
    /// What it is, in words for a message.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Scalar(_) => "a single value",
            Self::Null => "nothing",
            Self::List(_) => "a list",
            Self::Map(_) => "a map",
            Self::Invalid => "refused",
        }
    }
}

impl Node {
    pub(super) const fn new(at: Position, value: Value) -> Self {
        Self { at, value, quoted: false }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Value::Scalar(text) = &self.value { Some(text) } else { None }
    }

    pub(super) fn entries(&self) -> Option<&[Entry]> {
        if let Value::Map(entries) = &self.value { Some(entries) } else { None }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        self.entries()?.iter().find(|entry| entry.key == name).map(|entry| &entry.node)
    }

    /// Roughly its bytes in memory, and its depth.
    fn measure(&self) -> (usize, usize) {
        let own = (size_of::<Entry>() + self.text().map_or(0, str::len), 0);
        let add = |(bytes, depth): (usize, usize), (key, child): (usize, &Self)| {
            let (child_bytes, child_depth) = child.measure();
            (bytes + key + child_bytes, depth.max(child_depth + 1))
        };
        match &self.value {
            Value::Scalar(_) | Value::Null | Value::Invalid => own,
            Value::List(items) => items.iter().map(|item| (0, item)).fold(own, add),
            Value::Map(entries) => entries.iter().map(|entry| (entry.key.len(), &entry.node)).fold(own, add),
        }
    }
}

impl fmt::Display for Node {
    /// On one line and without quotes, for people.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Value::Scalar(text) => f.write_str(text),
            Value::Null | Value::Invalid => f.write_str("~"),
            Value::List(items) => {
                write!(f, "[{}]", items.iter().map(Self::to_string).collect::<Vec<_>>().join(", "))
            }
            Value::Map(entries) => {
                let pairs: Vec<_> =
                    entries.iter().map(|entry| format!("{}: {}", entry.key, entry.node)).collect();
                write!(f, "{{ {} }}", pairs.join(", "))
            }
        }
    }
}

/// Reads the documents of a text. If there is none, or `None`, the reason is in `report`.
pub(super) fn parse(text: &str, report: &mut Report<'_>) -> Option<Vec<Document>> {
    if text.len() > FILE_BYTES_MAX {
        let message = format!("the file has {} bytes, more than {FILE_BYTES_MAX}", text.len());
        report.add(Position::START, "", message, "split the rules over several domains");
        return None;
    }
    if text.len() > LEVEL_3_FILE_BYTES_MAX {
        report.needs_level_4(Position::START, "", "a file of more than 1 MiB");
    }
    let (open, documents, anchors) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut builder = Builder { report, open, documents, begun: None, anchors, copied_bytes: 0 };
    for event in Parser::new_from_str(text) {
        match event {
            Ok((event, span)) => builder.take(event, position(&span.start))?,
            Err(error) => {
                let at = position(error.marker());
                let fix = syntax_fix(
                    error.info(),
                    &text.lines().skip(at.line.saturating_sub(2)).take(2).collect::<String>(),
                );
                builder.report.add(at, "", error.info(), fix);
                return None;
            }
        }
    }
    if builder.documents.is_empty() && builder.report.is_empty() {
        builder.report.add(Position::START, "", "the file is empty", "write at least `domain` and `limits`");
    }
    Some(builder.documents)
}

/// Suggests a fix for a syntax error. For example, the parser reports an unquoted wildcard star as
/// a bad anchor.
fn syntax_fix(info: &str, nearby: &str) -> &'static str {
    if info.contains("anchor") {
        "a text that begins with * or & needs quotes, such as '*'"
    } else if nearby.contains('\u{a0}') {
        "there is a no-break space (U+00A0) here or just before: replace it with a space"
    } else if nearby.contains("/{") {
        "within { } or [ ], a route needs quotes, such as '/users/{id}'"
    } else {
        "rules are YAML: fix the syntax at this place or just before it"
    }
}

fn position(marker: &Marker) -> Position {
    Position { line: marker.line().max(1), column: marker.col() + 1 }
}

/// Turns events into a tree without recursion: `open` holds the lists and maps that haven't ended.
struct Builder<'r, 'f> {
    report: &'r mut Report<'f>,
    open: Vec<Open>,
    documents: Vec<Document>,
    /// Where the current document begins.
    begun: Option<Position>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

struct Open {
    at: Position,
    /// 0 if it has none.
    anchor: usize,
    inner: Inner,
}

enum Inner {
    List(Vec<Node>),
    /// The entries so far, and the key whose value comes next. `None` inside: a key that isn't text.
    Map(Vec<Entry>, Option<(Option<String>, Position)>),
}

impl Builder<'_, '_> {
    /// `None` when reading further makes no sense.
    fn take(&mut self, event: Event<'_>, at: Position) -> Option<()> {
        match event {
            Event::DocumentStart(_) => {
                if self.begun.replace(at).is_some() {
                    self.report.needs_level_4(at, "", "a second `---`");
                }
            }
            Event::Alias(anchor) => {
                let Some(node) = self.anchors.get(&anchor).cloned() else {
                    self.report.add(at, "", "an alias inside its own anchor", "write the value out");
                    return None;
                };
                self.count_copy(&node, at)?;
                self.close(Node { at, ..node });
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.refuse_tag(tag.is_some(), at);
                let quoted = style != ScalarStyle::Plain;
                return self.finish(Node { at, value: scalar(&text, style), quoted }, anchor);
            }
            Event::SequenceStart(anchor, tag) => {
                self.refuse_tag(tag.is_some(), at);
                return self.open(Open { at, anchor, inner: Inner::List(Vec::new()) });
            }
            Event::MappingStart(anchor, tag) => {
                self.refuse_tag(tag.is_some(), at);
                return self.open(Open { at, anchor, inner: Inner::Map(Vec::new(), None) });
            }
            Event::SequenceEnd | Event::MappingEnd => return self.end(at),
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
        }
        Some(())
    }

    fn refuse_tag(&mut self, tagged: bool, at: Position) {
        if tagged {
            self.report.add(
                at,
                "",
                "a tag: tags are not supported",
                "leave it out, or put the text in quotes",
            );
        }
    }

    /// Closes a node, and keeps a copy if it has an anchor.
    fn finish(&mut self, node: Node, anchor: usize) -> Option<()> {
        if anchor > 0 {
            self.report.needs_level_4(node.at, "", "a YAML anchor");
            self.count_copy(&node, node.at)?;
            self.anchors.insert(anchor, node.clone());
        }
        self.close(node);
        Some(())
    }

    fn count_copy(&mut self, node: &Node, at: Position) -> Option<()> {
        let (bytes, depth) = node.measure();
        self.copied_bytes += bytes;
        if self.copied_bytes > COPIED_BYTES_MAX || self.open.len() + depth > DEPTH_MAX {
            let message = format!(
                "anchors and aliases expand to more than {COPIED_BYTES_MAX} bytes or {DEPTH_MAX} levels"
            );
            self.report.add(at, "", message, "use fewer aliases within anchored values");
            return None;
        }
        Some(())
    }

    /// Replaces a `<<` key by the entries of the maps it names. The map's own entries win, then earlier maps.
    fn merge(&mut self, entries: &mut Vec<Entry>) {
        let holds_maps = |entry: &Entry| one_or_many(&entry.node).iter().all(|node| node.entries().is_some());
        let Some(position) = entries.iter().position(|entry| entry.key == "<<" && holds_maps(entry)) else {
            return;
        };
        let merged = entries.remove(position);
        self.report.needs_level_4(merged.at, "", "a YAML merge key");
        for entry in one_or_many(&merged.node).iter().filter_map(Node::entries).flatten() {
            match entries.iter().position(|own| own.key == entry.key) {
                Some(own) => entries[own].precedes_merged_key |= own < position,
                None if entries.len() <= MAP_LEN_MAX => entries.push(entry.clone()),
                None => {}
            }
        }
    }

    fn open(&mut self, open: Open) -> Option<()> {
        if self.open.len() >= DEPTH_MAX {
            let message = format!("nested deeper than {DEPTH_MAX} levels");
            self.report.add(open.at, "", message, "no field of a rule needs that");
            return None;
        }
        self.open.push(open);
        Some(())
    }

    fn end(&mut self, at: Position) -> Option<()> {
        let Some(mut open) = self.open.pop() else {
            self.report.add(at, "", "something ends here that never began", syntax_fix("", ""));
            return None;
        };
        if let Inner::Map(entries, _) = &mut open.inner
            && entries.len() <= MAP_LEN_MAX
        {
            self.merge(entries);
        }
        let value = match open.inner {
            Inner::Map(entries, _) if entries.len() > MAP_LEN_MAX => {
                let message = format!("a map of more than {MAP_LEN_MAX} keys");
                self.report.add(open.at, "", message, "no field of a rule needs that");
                Value::Invalid
            }
            Inner::List(items) => Value::List(items),
            Inner::Map(entries, _) => Value::Map(entries),
        };
        self.finish(Node::new(open.at, value), open.anchor)
    }

    /// Puts a finished node where it belongs.
    fn close(&mut self, node: Node) {
        let Some(parent) = self.open.last_mut() else {
            if !matches!(node.value, Value::Null) {
                self.documents.push(Document { at: self.begun.unwrap_or(node.at), root: node });
            }
            return;
        };
        match &mut parent.inner {
            Inner::List(items) => items.push(node),
            Inner::Map(entries, pending) => match pending.take() {
                None => *pending = Some(key_of(node, self.report)),
                Some((None, _)) => {}
                Some(_) if entries.len() > MAP_LEN_MAX => {} // reported when the map ends
                Some((Some(key), at)) => match entries.iter().find(|entry| entry.key == key) {
                    Some(first) => {
                        let message =
                            format!("key {} is given twice, first in line {}", quoted(&key), first.at.line);
                        self.report.add(at, "", message, "keep one of them");
                    }
                    None => entries.push(Entry::new(key, at, node)),
                },
            },
        }
    }
}

fn key_of(node: Node, report: &mut Report<'_>) -> (Option<String>, Position) {
    let key = match node.value {
        Value::Scalar(text) => Some(text),
        Value::Invalid => None,
        Value::Null | Value::List(_) | Value::Map(_) => {
            let message = format!("{} as a key", node.value.kind());
            report.add(
                node.at,
                "",
                message,
                "keys are plain names; a text that begins with { or [ needs quotes",
            );
            None
        }
    };
    (key, node.at)
}

fn scalar(text: &str, style: ScalarStyle) -> Value {
    match (style, text) {
        (ScalarStyle::Plain, "" | "~" | "null" | "Null" | "NULL") => Value::Null,
        _ => Value::Scalar(text.to_owned()),
    }
}
