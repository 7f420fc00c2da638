//! Log replication: appends, snapshot installs and the commit index.
//!
//! A replica's disk sends it `Synced` when a write is durable. `out` collects the messages and writes for the
//! node to carry out. `Proposed` records who proposed an entry, and when.

use std::rc::Rc;

use leasehold_model::{BootTime, Stamp};

use super::replica::{Effects, Replica, Role};
use super::{Body, Entry, HEARTBEAT, LogSnapshot, Proposed, RaftMessage};
use crate::disk::Write;
use crate::rng::Rng;

/// The most entries in one message.
const ENTRIES_MAX: usize = 64;

impl Replica {
    /// Proposes an entry, and returns its index if this replica leads and its disk has room.
    pub(crate) fn propose(
        &mut self,
        body: Body,
        stamp: Stamp,
        proposed: Proposed,
        now: BootTime,
        out: &mut Effects,
    ) -> Option<u64> {
        if !self.is_leader() || self.is_disk_full {
            return None;
        }
        let (index, term) = (self.log.last_index() + 1, self.log.term);
        let entry = Rc::new(Entry { index, term, stamp, body, proposed });
        self.log.append(std::slice::from_ref(&entry));
        let synced = RaftMessage::Synced { index, term };
        Self::write(Write::Append(vec![entry]), vec![(self.me, synced)], out);
        self.replicate(now, out);
        Some(index)
    }

    pub(super) fn begin_term(&mut self, now: BootTime, out: &mut Effects) {
        // The timestamp is zero, because the new leader has no shard clock yet.
        let is_disk_full = std::mem::take(&mut self.is_disk_full);
        self.propose(
            Body::TermStart,
            Stamp::ZERO,
            Proposed { true_time: 0, node: self.me, incarnation: 0 },
            now,
            out,
        );
        self.is_disk_full = is_disk_full;
    }

    pub(super) fn replicate(&mut self, now: BootTime, out: &mut Effects) {
        for peer in self.others() {
            self.replicate_to(peer, now, out);
        }
    }

    fn replicate_to(&mut self, peer: usize, now: BootTime, out: &mut Effects) {
        let (term, commit) = (self.log.term, self.commit);
        let Role::Leader(leading) = &mut self.role else { return };
        let next = leading.next.get(&peer).copied().unwrap_or(1);
        let previous = next - 1;
        let Some(previous_term) = self.log.term_at(previous) else {
            let due =
                leading.snapshot_sent_at.get(&peer).is_none_or(|sent| now.since(*sent).0 >= 3 * HEARTBEAT.0);
            if let Some(snapshot) = self.log.snapshot.clone().filter(|_| due) {
                leading.snapshot_sent_at.insert(peer, now);
                out.messages.push((peer, RaftMessage::InstallSnapshot { term, snapshot, sent: now }));
            }
            return;
        };
        let entries: Vec<Rc<Entry>> =
            (next..).map_while(|index| self.log.at(index).cloned()).take(ENTRIES_MAX).collect();
        if let Some(last) = entries.last() {
            leading.next.insert(peer, last.index + 1);
        }
        let previous = (previous, previous_term);
        out.messages.push((peer, RaftMessage::Append { term, previous, entries, commit, sent: now }));
    }

    /// Whether `from` leads this replica now.
    pub(super) fn accept_leader(
        &mut self,
        from: usize,
        term: u64,
        now: BootTime,
        rng: &mut Rng,
        out: &mut Effects,
    ) -> bool {
        if term < self.log.term {
            return false;
        }
        if term > self.log.term {
            self.step_down(term, out);
        }
        self.role = Role::Follower { leader: Some(from) };
        self.last_contact = Some(now);
        self.reset_election_timer(now, rng);
        true
    }

    pub(super) fn append(
        &mut self,
        from: usize,
        previous: (u64, u64),
        mut entries: Vec<Rc<Entry>>,
        commit: u64,
        sent: BootTime,
        out: &mut Effects,
    ) {
        let term = self.log.term;
        let (last_purged, _) = self.log.last_purged;
        let known = previous.0 < last_purged || self.log.term_at(previous.0) == Some(previous.1);
        if !known {
            let matched = self.log.last_index().min(previous.0.saturating_sub(1));
            out.messages.push((from, RaftMessage::AppendResponse { term, success: false, matched, sent }));
            return;
        }
        let end = entries.last().map_or(previous.0, |entry| entry.index);
        entries
            .retain(|entry| entry.index > last_purged && self.log.term_at(entry.index) != Some(entry.term));
        if self.is_disk_full && !entries.is_empty() {
            return;
        }
        if let Some(first) = entries.first() {
            self.synced_index = self.synced_index.min(first.index - 1);
            self.log.append(&entries);
            let last = (end, self.log.term_at(end).unwrap_or(term));
            let after_sync = vec![
                (self.me, RaftMessage::Synced { index: last.0, term: last.1 }),
                (from, RaftMessage::AppendResponse { term, success: true, matched: end, sent }),
            ];
            Self::write(Write::Append(entries), after_sync, out);
        }
        self.commit = self.commit.max(commit.min(end));
        let matched = end.min(self.synced_index);
        out.messages.push((from, RaftMessage::AppendResponse { term, success: true, matched, sent }));
    }

    pub(super) fn handle_append_response(
        &mut self,
        from: usize,
        success: bool,
        matched: u64,
        sent: BootTime,
        now: BootTime,
        out: &mut Effects,
    ) {
        let Role::Leader(leading) = &mut self.role else { return };
        let last_contact = leading.last_contact.entry(from).or_insert(sent);
        *last_contact = (*last_contact).max(sent);
        if !success {
            leading.next.insert(from, matched + 1);
            self.replicate_to(from, now, out);
            return;
        }
        let known = leading.matched.entry(from).or_default();
        *known = (*known).max(matched);
        let next = leading.next.entry(from).or_insert(1);
        *next = (*next).max(matched + 1);
        self.advance_commit(out, now);
    }

    /// Advances the commit index, and sends it to the followers at once.
    pub(super) fn advance_commit(&mut self, out: &mut Effects, now: BootTime) {
        let Role::Leader(leading) = &self.role else { return };
        let mut indices: Vec<u64> = leading.matched.values().copied().chain([self.synced_index]).collect();
        indices.sort_unstable();
        let index = indices[indices.len() - self.majority()];
        if index > self.commit && self.log.term_at(index) == Some(self.log.term) {
            self.commit = index;
            self.replicate(now, out);
        }
    }

    pub(super) fn install_snapshot(
        &mut self,
        from: usize,
        snapshot: Rc<LogSnapshot>,
        sent: BootTime,
        out: &mut Effects,
    ) {
        let (term, matched) = (self.log.term, snapshot.index);
        if snapshot.index <= self.commit {
            let matched = matched.min(self.synced_index);
            out.messages.push((from, RaftMessage::AppendResponse { term, success: true, matched, sent }));
            return;
        }
        self.log.compact(&snapshot, snapshot.index);
        self.log.snapshot = Some(Rc::clone(&snapshot));
        (self.commit, self.applied) = (snapshot.index, snapshot.index);
        if self.log.entries.is_empty() {
            self.synced_index = 0;
        }
        let after_sync = vec![
            (self.me, RaftMessage::Synced { index: snapshot.index, term: snapshot.term }),
            (from, RaftMessage::AppendResponse { term, success: true, matched, sent }),
        ];
        Self::write(Write::Snapshot { snapshot: Rc::clone(&snapshot), purged: matched }, after_sync, out);
        out.restored = Some(snapshot);
    }
}
