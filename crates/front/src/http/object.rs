//! Writes the JSON objects of decisions. Values go through `serde_json`; the constant keys skip its escaping, which cost as
//! much as deciding the check.

use serde::Serialize;

/// An object that is being written.
pub(super) struct Object<'a>(&'a mut Vec<u8>);

impl Object<'_> {
    /// Appends an object with the members that `members` adds.
    pub(super) fn write(json: &mut Vec<u8>, members: impl FnOnce(&mut Object<'_>)) {
        json.push(b'{');
        members(&mut Object(json));
        json.push(b'}');
    }

    #[inline]
    pub(super) fn member(&mut self, key: &'static str, value: &(impl Serialize + ?Sized)) {
        self.key(key);
        write_value(self.0, value);
    }

    /// A list, with what `write` appends for each item.
    pub(super) fn list<T>(
        &mut self,
        key: &'static str,
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Vec<u8>, T),
    ) {
        self.key(key);
        self.0.push(b'[');
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.0.push(b',');
            }
            write(self.0, item);
        }
        self.0.push(b']');
    }

    #[inline]
    fn key(&mut self, key: &'static str) {
        debug_assert!(key.bytes().all(|byte| byte.is_ascii_lowercase() || b"_-".contains(&byte)), "{key}");
        // No value ends with an opening brace.
        if self.0.last() != Some(&b'{') {
            self.0.push(b',');
        }
        self.0.push(b'"');
        self.0.extend_from_slice(key.as_bytes());
        self.0.extend_from_slice(b"\":");
    }
}

pub(super) fn write_value(json: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(json, value).expect("answers have only text keys and write to memory");
}
