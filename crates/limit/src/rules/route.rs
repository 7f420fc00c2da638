//! Wildcards (`*.example.com`) and route patterns (`/users/{id}/posts`).
//!
//! Invariant: matching allocates nothing, and takes at most the length of the pattern times the length of the value.

use super::normalize::Steps;
use super::path::split_query;

/// A text in which each `*` stands for any bytes, or none.
#[derive(Clone, Debug)]
pub(super) struct Wildcard {
    /// What is between the stars; never empty.
    pub(super) parts: Vec<Box<[u8]>>,
}

impl Wildcard {
    pub(super) fn new(text: &str) -> Self {
        Self { parts: text.split('*').map(|part| part.as_bytes().into()).collect() }
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        let [first, middle @ .., last] = &self.parts[..] else { return *self.parts[0] == *value };
        let inner = value.strip_prefix(&**first).and_then(|rest| rest.strip_suffix(&**last));
        let mut parts = middle.iter().filter(|part| !part.is_empty());
        let rest = inner.and_then(|inner| {
            parts.try_fold(inner, |rest, part| Some(&rest[memchr::memmem::find(rest, part)? + part.len()..]))
        });
        rest.is_some()
    }

    pub(super) fn lowercase(&mut self) {
        self.parts.iter_mut().for_each(|part| part.make_ascii_lowercase());
    }

    /// A value that matches.
    pub(super) fn example(&self) -> Vec<u8> {
        self.parts.join(&b'x')
    }
}

/// A pattern over the segments of a path. It ignores the query.
#[derive(Clone, Debug)]
pub(super) struct Route {
    segments: Vec<Segment>,
}

#[derive(Clone, Debug)]
enum Segment {
    Literal(Box<[u8]>),
    Wildcard(Wildcard),
    /// `{name}`: one segment that is not empty.
    Parameter(Box<str>),
    /// `**`: any number of segments.
    Any,
}

/// The name in a segment of the form `{name}`.
pub(super) fn parameter(segment: &str) -> Option<&str> {
    let name = segment.strip_prefix('{')?.strip_suffix('}')?;
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    (plain && !name.is_empty()).then_some(name)
}

/// The segments of a path, without the query.
pub(super) fn segments(value: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    split_query(value).0.split(|byte| *byte == b'/')
}

impl Route {
    pub(super) fn new(text: &str) -> Self {
        let segment = |part: &str| match parameter(part) {
            Some(name) => Segment::Parameter(name.into()),
            None if part == "**" => Segment::Any,
            None if part.contains('*') => Segment::Wildcard(Wildcard::new(part)),
            None => Segment::Literal(part.as_bytes().into()),
        };
        let mut segments: Vec<_> = text.split('/').map(segment).collect();
        // A final star is a prefix match, as it is in every other condition.
        if text.ends_with('*') {
            segments.push(Segment::Any);
        }
        Self { segments }
    }

    pub(super) fn normalize(&mut self, steps: Steps) {
        if steps.strip_trailing_slash
            && matches!(&self.segments[..], [_, _, .., Segment::Literal(last)] if last.is_empty())
        {
            self.segments.pop();
        }
        for segment in self.segments.iter_mut().filter(|_| steps.lowercase) {
            match segment {
                Segment::Literal(text) => text.make_ascii_lowercase(),
                Segment::Wildcard(wildcard) => wildcard.lowercase(),
                Segment::Parameter(_) | Segment::Any => {}
            }
        }
    }

    pub(super) fn has_parameter(&self, wanted: &str) -> bool {
        self.segments.iter().any(|segment| matches!(segment, Segment::Parameter(name) if **name == *wanted))
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        self.walk(value, |_, _| {})
    }

    /// The segment that a parameter stands for. A caller that sends the template itself has filled in no parameter.
    pub(super) fn capture<'v>(&self, value: &'v [u8], wanted: &str) -> Option<&'v [u8]> {
        let mut found = None;
        let matched = self.walk(value, |name, part| found = if name == wanted { Some(part) } else { found });
        found.filter(|part| matched && !matches!(part, [b'{', name @ .., b'}'] if name == wanted.as_bytes()))
    }

    /// On a mismatch, the last `**` takes one more segment and the walk resumes behind it.
    fn walk<'v>(&self, value: &'v [u8], mut captured: impl FnMut(&str, &'v [u8])) -> bool {
        let (mut next, mut parts, mut resume) = (0, segments(value), None);
        loop {
            let segment = self.segments.get(next);
            next += 1;
            let fits = match segment {
                None if parts.next().is_none() => return true,
                None => false,
                Some(Segment::Literal(text)) => parts.next() == Some(text),
                Some(Segment::Wildcard(wildcard)) => parts.next().is_some_and(|part| wildcard.matches(part)),
                Some(Segment::Parameter(name)) => parts
                    .next()
                    .filter(|part| !part.is_empty())
                    .inspect(|part| captured(name, part))
                    .is_some(),
                Some(Segment::Any) => {
                    resume = Some((next, parts.clone()));
                    true
                }
            };
            if !fits {
                let Some((behind, rest)) = &mut resume else { return false };
                if rest.next().is_none() {
                    return false;
                }
                (next, parts) = (*behind, rest.clone());
            }
        }
    }

    /// A bit for each position at which all matching paths have the same segment.
    pub(super) fn literal_positions(&self) -> u64 {
        let fixed = self.segments.iter().take_while(|segment| !matches!(segment, Segment::Any));
        (0..u64::BITS)
            .zip(fixed)
            .map(|(bit, segment)| u64::from(matches!(segment, Segment::Literal(_))) << bit)
            .sum()
    }

    /// A value that matches.
    pub(super) fn example(&self) -> Vec<u8> {
        let parts = self.segments.iter().filter_map(|segment| match segment {
            Segment::Literal(text) => Some(text.to_vec()),
            Segment::Wildcard(wildcard) => Some(wildcard.example()),
            Segment::Parameter(_) => Some(b"1".to_vec()),
            Segment::Any => None,
        });
        parts.collect::<Vec<_>>().join(&b'/')
    }
}
