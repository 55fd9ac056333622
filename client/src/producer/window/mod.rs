//! The batches of one partition that are being sent: their order, their sequence numbers, and what each
//! response means for them. Pure.
//!
//! ```text
//!  push ──► Waiting ──take──► Outstanding ──Appended──────────► done
//!              ▲                  │ NotAppended, Unknown,
//!              └──────────────────┘ OutOfOrder behind another
//!
//!  a gap that no response will fill (rejected, expired, lost by the broker) ──► broken: nothing is sent until
//!  every outstanding batch is settled; then `recover` numbers the remaining ones anew under a new producer epoch
//! ```
//!
//! Invariants
//! - The window holds at most `limit` batches. For an idempotent producer that is at most five, because the
//!   broker remembers five (KIP-98). Those that were acknowledged after an unsettled one count as well:
//!   otherwise the broker could forget it before it is sent again.
//! - Unless the window is broken, sequences ascend from the first batch to the last without overlap, under
//!   one producer id and epoch. A gap between two batches is a batch that was acknowledged before the one
//!   ahead of it.
//! - Batches are sent in order. A batch that must be sent again waits until no later one is outstanding, so
//!   that a later batch never travels ahead of an earlier one that the broker lacks.
//! - At the start of an identity and after a failed attempt, the oldest batch is sent alone until the broker has it.
//!   A broker that does not know the producer takes a batch that comes twice for the oldest one. A broker of release 0.4.0
//!   or earlier takes any batch for it.
//! - Once a batch was reported as indeterminate, nothing is sent after it until its outcome is known. If it
//!   is not in the log, the broker refuses all later batches, and a later one without a response could not be
//!   sent again.
//! - A batch gets a new sequence only if every attempt to send it got a refusal (where KIP-360
//!   is safe). If a copy were still in flight, the batch could be appended twice.

use std::collections::VecDeque;
use strandline_record::sequence_plus;

/// Number of batches of a producer that the broker remembers in each partition.
pub(crate) const MAX_IDEMPOTENT_IN_FLIGHT: usize = 5;

/// Producer id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

/// Outcome of one attempt to send a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The batch is in the log, from this attempt or an earlier one.
    Appended,
    /// This attempt certainly did not append the batch. Try again.
    NotAppended,
    /// There was no response, or one that does not tell.
    Unknown,
    /// The broker lacks an earlier batch.
    OutOfOrder,
    /// The broker no longer accepts this producer id and epoch in this partition.
    IdentityLost,
    /// The batch is certainly not appended, and a retry would not help.
    Rejected,
}

/// Final result of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Appended,
    /// The batch is not in the log and never will be.
    Failed,
    /// The batch may be in the log or may still be appended, at most once.
    Indeterminate,
}

/// Identifies a batch in the window and one attempt to send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    batch: u64,
    attempt: u32,
}

#[derive(Debug)]
struct Entry<B> {
    number: u64,
    /// `None` after the batch was reported as indeterminate while outstanding. The entry stays for its
    /// sequence.
    batch: Option<B>,
    count: i32,
    sequence: i32,
    attempt: u32,
    outstanding: bool,
    /// Whether some attempt never got a response. A copy may be in the log or still in flight.
    uncertain: bool,
}

/// A batch to send.
#[derive(Debug)]
pub(crate) struct Outgoing<'a, B> {
    pub(crate) ticket: Ticket,
    pub(crate) batch: &'a mut B,
    /// Identity and base sequence to send it with; `None` without idempotence.
    pub(crate) stamp: Option<(Identity, i32)>,
}

#[derive(Debug)]
pub(crate) struct Window<B> {
    limit: usize,
    idempotent: bool,
    identity: Option<Identity>,
    next_sequence: i32,
    next_number: u64,
    broken: bool,
    /// Whether the last response has shown that the broker knows this identity in this partition.
    known: bool,
    entries: VecDeque<Entry<B>>,
}

impl<B> Window<B> {
    pub(crate) fn new(limit: usize, idempotent: bool) -> Self {
        assert!(
            limit > 0 && (!idempotent || limit <= MAX_IDEMPOTENT_IN_FLIGHT),
            "the broker remembers five batches"
        );
        Window {
            limit,
            idempotent,
            identity: None,
            next_sequence: 0,
            next_number: 0,
            broken: false,
            known: false,
            entries: VecDeque::new(),
        }
    }

    /// Returns how many more batches may be pushed.
    pub(crate) fn room(&self) -> usize {
        if self.broken {
            return 0;
        }
        let held = match self.entries.front() {
            Some(first) if self.idempotent => {
                usize::try_from(self.next_number - first.number).unwrap_or(usize::MAX)
            }
            _ => self.entries.len(),
        };
        self.limit.saturating_sub(held)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds a batch of `count` records. `identity` is the producer's current one. An empty window adopts it;
    /// a window with batches keeps its own until it is empty. Returns the identity and the base sequence for
    /// the batch.
    ///
    /// # Panics
    /// If there is no [`room`](Self::room), or if the producer is idempotent and has no identity.
    pub(crate) fn push(
        &mut self,
        batch: B,
        count: i32,
        identity: Option<Identity>,
    ) -> Option<(Identity, i32)> {
        assert!(self.room() > 0, "a batch is pushed only where there is room");
        assert!(count > 0, "a batch holds records");
        if self.idempotent && self.entries.is_empty() && self.identity != identity {
            self.identity = identity;
            self.next_sequence = 0;
            self.known = false;
        }
        assert!(!self.idempotent || self.identity.is_some(), "an idempotent batch has a producer id");
        let sequence = self.next_sequence;
        self.next_sequence = sequence_plus(sequence, count);
        self.entries.push_back(Entry {
            number: self.next_number,
            batch: Some(batch),
            count,
            sequence,
            attempt: 0,
            outstanding: false,
            uncertain: false,
        });
        self.next_number += 1;
        self.identity.filter(|_| self.idempotent).map(|identity| (identity, sequence))
    }

    /// Returns the batch that was pushed last.
    pub(crate) fn last_mut(&mut self) -> Option<&mut B> {
        self.entries.back_mut().and_then(|entry| entry.batch.as_mut())
    }

    fn next_waiting(&self) -> Option<usize> {
        if self.broken {
            return None;
        }
        let first = self.entries.iter().position(|e| !e.outstanding)?;
        let behind_is_clear = self.entries.iter().skip(first + 1).all(|e| !e.outstanding);
        let goes_alone = self.idempotent && !self.known;
        let follows_one_given_up = self.idempotent && self.entries.iter().any(|e| e.batch.is_none());
        (behind_is_clear && !(goes_alone && first > 0) && !follows_one_given_up).then_some(first)
    }

    /// Whether [`take`](Self::take) would return a batch.
    pub(crate) fn has_waiting(&self) -> bool {
        self.next_waiting().is_some()
    }

    /// Takes the next batch to send. It counts as outstanding from now on.
    pub(crate) fn take(&mut self) -> Option<Outgoing<'_, B>> {
        let at = self.next_waiting()?;
        let identity = self.identity;
        let idempotent = self.idempotent;
        let entry = &mut self.entries[at];
        entry.outstanding = true;
        entry.attempt += 1;
        let stamp = idempotent.then(|| (identity.expect("set when pushed"), entry.sequence));
        let ticket = Ticket { batch: entry.number, attempt: entry.attempt };
        let batch = entry.batch.as_mut().expect("a batch without its user is not sent again");
        Some(Outgoing { ticket, batch, stamp })
    }

    /// Returns the next batch to send without taking it.
    pub(crate) fn peek(&self) -> Option<&B> {
        self.next_waiting().and_then(|at| self.entries[at].batch.as_ref())
    }

    /// Applies the outcome of an attempt. Outcomes of earlier attempts are ignored. Returns the batch if it
    /// has its final result.
    pub(crate) fn settle(&mut self, ticket: Ticket, outcome: Outcome) -> Option<(B, Verdict)> {
        let at = self.entries.iter().position(|e| e.number == ticket.batch)?;
        let head = at == 0;
        let entry = &mut self.entries[at];
        if !entry.outstanding || entry.attempt != ticket.attempt {
            return None;
        }
        entry.outstanding = false;
        self.known = outcome == Outcome::Appended;
        match outcome {
            Outcome::Appended => {
                let entry = self.entries.remove(at).expect("found above");
                entry.batch.map(|batch| (batch, Verdict::Appended))
            }
            Outcome::Rejected => self.drop_entry(at),
            Outcome::Unknown if !self.idempotent => {
                entry.uncertain = true;
                self.drop_entry(at)
            }
            Outcome::Unknown => {
                entry.uncertain = true;
                self.keep_or_drop(at)
            }
            Outcome::NotAppended => self.keep_or_drop(at),
            Outcome::OutOfOrder | Outcome::IdentityLost if !self.idempotent => self.drop_entry(at),
            Outcome::OutOfOrder => {
                // After an unsettled batch, this only follows from that one's failure. At the head of the
                // window the gap is real.
                self.broken |= head;
                self.keep_or_drop(at)
            }
            Outcome::IdentityLost => {
                self.broken = true;
                self.keep_or_drop(at)
            }
        }
    }

    /// Keeps a batch that must be sent again, unless it was reported already.
    fn keep_or_drop(&mut self, at: usize) -> Option<(B, Verdict)> {
        if self.entries[at].batch.is_none() { self.drop_entry(at) } else { None }
    }

    /// Removes a batch that is not known to be in the log. Its sequences are missing from now on.
    fn drop_entry(&mut self, at: usize) -> Option<(B, Verdict)> {
        let entry = self.entries.remove(at).expect("the caller found it");
        let last = sequence_plus(entry.sequence, entry.count) == self.next_sequence;
        if self.idempotent {
            if last && !entry.uncertain && !self.broken {
                // The broker never saw these sequences, so the next batch can use them.
                self.next_sequence = entry.sequence;
            } else {
                self.broken = true;
            }
        }
        let verdict = if entry.uncertain { Verdict::Indeterminate } else { Verdict::Failed };
        entry.batch.map(|batch| (batch, verdict))
    }

    /// Ends the batches for which `is_due` is true. An outstanding one is reported as indeterminate, and its
    /// entry stays until the response arrives, for its sequence.
    pub(crate) fn expire(&mut self, mut is_due: impl FnMut(&B) -> bool) -> Vec<(B, Verdict)> {
        let mut ended = Vec::new();
        // In reverse order, so that the last batches release their sequences if the broker never saw them.
        for at in (0..self.entries.len()).rev() {
            let entry = &mut self.entries[at];
            if !entry.batch.as_ref().is_some_and(&mut is_due) {
                continue;
            }
            if entry.outstanding {
                ended.extend(entry.batch.take().map(|batch| (batch, Verdict::Indeterminate)));
            } else {
                ended.extend(self.drop_entry(at));
            }
        }
        ended.reverse();
        ended
    }

    /// Notes that the topic was deleted and created again. The old sequences mean nothing there.
    pub(crate) fn restart(&mut self) {
        self.broken |= self.idempotent && (!self.entries.is_empty() || self.next_sequence != 0);
    }

    /// Returns the identity of a broken window without outstanding batches. It needs
    /// [`recover`](Self::recover) with a different one.
    pub(crate) fn awaits_recovery(&self) -> Option<Identity> {
        (self.broken && self.entries.iter().all(|e| !e.outstanding))
            .then(|| self.identity.expect("idempotent"))
    }

    /// Continues under a new identity. Batches that may be in the log already cannot be sent with other
    /// sequences, and end as indeterminate.
    ///
    /// # Panics
    /// If the window does not need recovery, or if the identity is the old one.
    pub(crate) fn recover(&mut self, identity: Identity) -> Vec<(B, Verdict)> {
        assert!(self.awaits_recovery().is_some_and(|old| old != identity), "recovery needs a new identity");
        let mut ended = Vec::new();
        self.entries.retain_mut(|entry| {
            if entry.uncertain {
                ended.extend(entry.batch.take().map(|batch| (batch, Verdict::Indeterminate)));
            }
            entry.batch.is_some()
        });
        self.identity = Some(identity);
        self.known = false;
        self.next_sequence = 0;
        for entry in &mut self.entries {
            entry.sequence = self.next_sequence;
            self.next_sequence = sequence_plus(entry.sequence, entry.count);
        }
        self.broken = false;
        ended
    }

    /// Takes all batches out, when their transaction is aborted. Late responses find no entry, and the next batch
    /// begins a new sequence.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = B> {
        (self.broken, self.identity) = (false, None);
        self.entries.drain(..).filter_map(|entry| entry.batch)
    }

    /// Ends all batches, when the producer ends.
    pub(crate) fn drain(&mut self) -> Vec<(B, Verdict)> {
        let end = |e: Entry<B>| {
            let open = e.uncertain || e.outstanding;
            e.batch.map(|batch| (batch, if open { Verdict::Indeterminate } else { Verdict::Failed }))
        };
        self.entries.drain(..).filter_map(end).collect()
    }
}

#[cfg(test)]
mod tests;
