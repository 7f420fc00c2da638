//! Wildcards (`*.example.com`) and route patterns (`/users/{id}/posts`).
//!
//! Both are matched from their text, which the index can then store in one contiguous buffer.
//!
//! Invariant: matching allocates nothing, and takes at most the length of the pattern times the length of the value.

use super::normalize::NormalizeSteps;
use super::path::split_query;

/// A text in which each `*` stands for any bytes, or none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wildcard<T = Box<[u8]>>(pub(super) T);

impl Wildcard {
    pub(super) fn new(text: &str) -> Self {
        Self(text.as_bytes().into())
    }
}

impl<T: AsRef<[u8]>> Wildcard<T> {
    /// What is between the stars: at least one part, which may be empty.
    pub(super) fn parts(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.0.as_ref().split(|byte| *byte == b'*')
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        let mut parts = self.parts();
        let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
            return self.0.as_ref() == value;
        };
        let inner = value.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
        let mut parts = parts.filter(|part| !part.is_empty());
        let rest = inner.and_then(|inner| {
            parts.try_fold(inner, |rest, part| Some(&rest[memchr::memmem::find(rest, part)? + part.len()..]))
        });
        rest.is_some()
    }

    /// A value that matches.
    pub(super) fn example(&self) -> Vec<u8> {
        self.parts().collect::<Vec<_>>().join(&b'x')
    }
}

/// A pattern over the segments of a path. It ignores the query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route<T = Box<[u8]>>(pub(super) T);

enum Segment<'r> {
    Literal(&'r [u8]),
    Wildcard(Wildcard<&'r [u8]>),
    /// `{name}`: one segment that is not empty.
    Parameter(&'r [u8]),
    /// `**`: any number of segments.
    Any,
}

impl<'r> Segment<'r> {
    fn of(text: &'r [u8]) -> Self {
        match parameter(text) {
            Some(name) => Self::Parameter(name),
            None if text == b"**" => Self::Any,
            None if text.contains(&b'*') => Self::Wildcard(Wildcard(text)),
            None => Self::Literal(text),
        }
    }
}

/// The name in a segment of the form `{name}`.
pub(super) fn parameter(segment: &[u8]) -> Option<&[u8]> {
    let [b'{', name @ .., b'}'] = segment else { return None };
    let plain = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(byte));
    (plain && !name.is_empty()).then_some(name)
}

/// The segments of a path, without the query.
pub(super) fn segments(value: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    split_query(value).0.split(|byte| *byte == b'/')
}

impl Route {
    pub(super) fn new(text: &str) -> Self {
        // A final star is a prefix match, as it is in every other condition.
        let rest = if text.ends_with('*') { "/**" } else { "" };
        Self([text, rest].concat().into_bytes().into())
    }

    pub(super) fn normalize(&mut self, steps: NormalizeSteps) {
        if let (true, [whole @ .., b'/']) = (steps.strip_trailing_slash, &*self.0)
            && whole.contains(&b'/')
        {
            self.0 = whole.into();
        }
        for segment in self.0.split_mut(|byte| *byte == b'/') {
            if steps.lowercase && parameter(segment).is_none() {
                segment.make_ascii_lowercase();
            }
        }
    }
}

impl<T: AsRef<[u8]>> Route<T> {
    fn segments(&self) -> impl Iterator<Item = Segment<'_>> + Clone {
        self.0.as_ref().split(|byte| *byte == b'/').map(Segment::of)
    }

    pub(super) fn has_parameter(&self, wanted: &str) -> bool {
        self.segments()
            .any(|segment| matches!(segment, Segment::Parameter(name) if name == wanted.as_bytes()))
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        self.walk(value, |_, _| {})
    }

    /// The segment that a parameter stands for. A caller that sends the template itself has filled in no parameter.
    pub(super) fn capture<'v>(&self, value: &'v [u8], wanted: &str) -> Option<&'v [u8]> {
        let (wanted, mut found) = (wanted.as_bytes(), None);
        let matched = self.walk(value, |name, part| found = if name == wanted { Some(part) } else { found });
        found.filter(|part| matched && parameter(part) != Some(wanted))
    }

    /// On a mismatch, the last `**` takes one more segment and the walk resumes behind it.
    fn walk<'v>(&self, value: &'v [u8], mut captured: impl FnMut(&[u8], &'v [u8])) -> bool {
        let (mut pattern, mut parts, mut resume) = (self.segments(), segments(value), None);
        loop {
            let fits = match pattern.next() {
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
                    resume = Some((pattern.clone(), parts.clone()));
                    true
                }
            };
            if !fits {
                let Some((behind, rest)) = &mut resume else { return false };
                if rest.next().is_none() {
                    return false;
                }
                (pattern, parts) = (behind.clone(), rest.clone());
            }
        }
    }

    /// A bit for each position at which all matching paths have the same segment.
    pub(super) fn literal_segment_mask(&self) -> u64 {
        let fixed = self.segments().take_while(|segment| !matches!(segment, Segment::Any));
        (0..u64::BITS)
            .zip(fixed)
            .map(|(bit, segment)| u64::from(matches!(segment, Segment::Literal(_))) << bit)
            .sum()
    }

    /// A value that matches.
    pub(super) fn example(&self) -> Vec<u8> {
        let parts = self.segments().filter_map(|segment| match segment {
            Segment::Literal(text) => Some(text.to_vec()),
            Segment::Wildcard(wildcard) => Some(wildcard.example()),
            Segment::Parameter(_) => Some(b"1".to_vec()),
            Segment::Any => None,
        });
        parts.collect::<Vec<_>>().join(&b'/')
    }
}
