//! The leaders' rules for transactions (`node/core/src/partition/transactions.rs`): one producer with two transactions, one
//! partition on two brokers, and images that lag.
//!
//! Batches stay in the network for ever, so each may arrive late, twice, and at either broker. A log may forget a
//! producer without an open transaction at any time. Replication is reduced to its guarantees: a follower copies the
//! log of the leader that it knows, and the high watermark rises when both have an entry. Elections are clean.

use stateright::{Checker, HasDiscoveries, Model, Property};

const TRANSACTIONS: u8 = 2;
const ELECTIONS: u8 = 1;

/// A rule that a search can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A batch is appended only if the image shows its transaction as open.
    OnlyAgreedBatches,
    /// A leader uses only images of its own leader epoch.
    OnlyOwnImages,
    /// The markers of earlier transactions precede a batch.
    MarkersFirst,
    /// A marker is written only if the log has none with this or a later number.
    CompareNumbers,
    /// An open batch of a later epoch stands for a marker that the log has forgotten.
    CompareEpochs,
    /// A marker is confirmed only below the high watermark.
    ConfirmWhenCommitted,
    /// A producer that keeps its epoch adds a partition only after its last marker there is confirmed.
    WaitForMarkers,
}

/// The model.
#[derive(Clone, Copy, Debug)]
pub struct Transactions {
    /// Whether every end of a transaction raises the producer's epoch (`transaction.version` 2).
    pub raises_epoch: bool,
    /// The rule that is disabled.
    pub without: Option<Rule>,
}

impl Transactions {
    /// Searches all states, and returns a property that does not hold or a state that is never reached.
    pub fn failure(self) -> Option<&'static str> {
        let checker = self.checker().threads(1).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let found = checker.discoveries();
        let violated = found.keys().copied().filter(|name| *name != ALL_ENDED).min();
        violated.or((!found.contains_key(ALL_ENDED)).then_some(ALL_ENDED))
    }

    fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

const ALL_ENDED: &str = "every transaction ends after an election";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    /// Brokers do not see the number of a batch; it takes the place of the sequence.
    Batch { number: u8, epoch: u8 },
    /// The number stands for the outcome too: a batch that is ended by another one may get the wrong outcome.
    Marker { number: u8, epoch: u8 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Image {
    /// Broker `leader_epoch % 2` leads.
    leader_epoch: u8,
    producer_epoch: u8,
    /// Number of the newest transaction.
    number: u8,
    is_open: bool,
    /// Number, epoch of the batches and epoch of the marker of each transaction whose marker is not confirmed.
    closing: Vec<(u8, u8, u8)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Broker {
    /// Position of its image in the history.
    image: usize,
    /// The leader epoch in which it leads. The role follows the image with a delay.
    leads: Option<u8>,
    log: Vec<Entry>,
    high_watermark: usize,
    /// The log knows the producer only from the entries at and after this position.
    remembers_from: usize,
}

impl Broker {
    fn remembered(&self) -> &[Entry] {
        &self.log[self.remembers_from..]
    }

    /// Number and position of the last marker.
    fn last_ended(&self) -> Option<(u8, usize)> {
        self.log.iter().enumerate().skip(self.remembers_from).rev().find_map(|(at, entry)| match entry {
            Entry::Marker { number, .. } => Some((*number, at)),
            Entry::Batch { .. } => None,
        })
    }

    fn has_ended(&self, number: u8) -> bool {
        self.last_ended().is_some_and(|(last, _)| last >= number)
    }
}

/// A state of the model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    history: Vec<Image>,
    brokers: [Broker; 2],
    /// Number and epoch of the batches that were sent.
    network: Vec<(u8, u8)>,
    committed: Vec<Entry>,
    has_forgotten: bool,
}

impl State {
    fn agreed(&self) -> &Image {
        self.history.last().expect("the history begins with an image")
    }

    fn agree(&mut self, change: impl FnOnce(&mut Image)) {
        let mut image = self.agreed().clone();
        change(&mut image);
        self.history.push(image);
    }
}

/// A step of the model. The first field of a broker's step is that broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The producer opens a transaction with the partition, and sends its batch.
    Open,
    /// The producer or a time-out ends the transaction.
    End,
    Elect,
    SeeImage(usize),
    TakeRole(usize),
    Receive(usize, (u8, u8)),
    WriteMarkers(usize),
    Confirm(usize),
    /// The follower copies this leader's log; with `true` the leader learns of it.
    Replicate(usize, bool),
    Forget(usize),
}

impl Transactions {
    /// The image with which a broker may act as the leader.
    fn image_of(&self, state: &State, broker: usize) -> Option<Image> {
        let image = &state.history[state.brokers[broker].image];
        let epoch = state.brokers[broker].leads?;
        (image.leader_epoch == epoch || !self.obeys(Rule::OnlyOwnImages)).then(|| image.clone())
    }

    fn write_markers(&self, broker: &mut Broker, image: &Image) {
        for &(number, data_epoch, epoch) in &image.closing {
            let is_later = |last: &Entry| matches!(last, Entry::Batch { epoch, .. } if *epoch > data_epoch);
            let is_overtaken = self.obeys(Rule::CompareEpochs) && broker.log.last().is_some_and(is_later);
            let is_written = match self.obeys(Rule::CompareNumbers) {
                true => broker.has_ended(number),
                false => broker.log.last() == Some(&Entry::Marker { number, epoch }),
            };
            if !is_written && !is_overtaken {
                broker.log.push(Entry::Marker { number, epoch });
            }
        }
    }

    fn receive(&self, broker: &mut Broker, image: &Image, (number, epoch): (u8, u8)) {
        if self.obeys(Rule::MarkersFirst) {
            self.write_markers(broker, image);
        }
        let is_agreed = image.is_open && image.producer_epoch == epoch && !broker.has_ended(image.number);
        let refuses = |known: &Entry| match *known {
            Entry::Batch { number: same, epoch: newest } => same == number || newest > epoch,
            Entry::Marker { epoch: newest, .. } => newest > epoch,
        };
        if (is_agreed || !self.obeys(Rule::OnlyAgreedBatches)) && !broker.remembered().iter().any(refuses) {
            broker.log.push(Entry::Batch { number, epoch });
        }
    }
}

impl Model for Transactions {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State { history: vec![Image::default()], ..State::default() };
        state.brokers[0].leads = Some(0);
        vec![state]
    }

    fn actions(&self, state: &State, out: &mut Vec<Action>) {
        use Action::*;
        out.extend([Open, End, Elect]);
        for b in 0..2 {
            out.extend([SeeImage(b), TakeRole(b), WriteMarkers(b), Confirm(b), Forget(b)]);
            out.extend([Replicate(b, false), Replicate(b, true)]);
            out.extend(state.network.iter().map(|batch| Receive(b, *batch)));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let agreed = before.agreed();
        let only_if = |holds: bool| holds.then_some(());
        match action {
            Action::Open => {
                let waits =
                    self.obeys(Rule::WaitForMarkers) && !self.raises_epoch && !agreed.closing.is_empty();
                only_if(!agreed.is_open && agreed.number < TRANSACTIONS && !waits)?;
                state.agree(|image| (image.number, image.is_open) = (image.number + 1, true));
                state.network.push((agreed.number + 1, agreed.producer_epoch));
            }
            Action::End => {
                only_if(agreed.is_open)?;
                // An older client whose batch has an unknown outcome asks for a new epoch.
                let batch = Entry::Batch { number: agreed.number, epoch: agreed.producer_epoch };
                let raises = self.raises_epoch || !before.committed.contains(&batch);
                state.agree(|image| {
                    image.is_open = false;
                    image.producer_epoch += u8::from(raises);
                    image.closing.push((image.number, agreed.producer_epoch, image.producer_epoch));
                });
            }
            Action::Elect => {
                only_if(agreed.leader_epoch < ELECTIONS)?;
                state.agree(|image| image.leader_epoch += 1);
            }
            Action::SeeImage(b) => {
                only_if(before.brokers[b].image + 1 < before.history.len())?;
                state.brokers[b].image += 1;
                // Images that both brokers have passed make no difference to the future.
                if state.brokers.iter().all(|broker| broker.image > 0) {
                    state.history.remove(0);
                    state.brokers.iter_mut().for_each(|broker| broker.image -= 1);
                }
            }
            Action::TakeRole(b) => {
                let epoch = before.history[before.brokers[b].image].leader_epoch;
                state.brokers[b].leads = (usize::from(epoch % 2) == b).then_some(epoch);
            }
            Action::Receive(b, batch) => {
                self.receive(&mut state.brokers[b], &self.image_of(before, b)?, batch)
            }
            Action::WriteMarkers(b) => self.write_markers(&mut state.brokers[b], &self.image_of(before, b)?),
            Action::Confirm(b) => {
                before.brokers[b].leads?;
                let (number, at) = before.brokers[b].last_ended()?;
                only_if(at < before.brokers[b].high_watermark || !self.obeys(Rule::ConfirmWhenCommitted))?;
                only_if(agreed.closing.iter().any(|(closing, ..)| *closing <= number))?;
                state.agree(|image| image.closing.retain(|(closing, ..)| *closing > number));
            }
            Action::Replicate(b, is_acknowledged) => {
                // The follower fetches in the leader's epoch, which may have ended without their knowledge.
                let leader = &before.brokers[b];
                let follower = &before.brokers[1 - b];
                let follows = before.history[follower.image].leader_epoch;
                only_if(follower.leads.is_none() && leader.leads == Some(follows))?;
                let common = leader.log.iter().zip(&follower.log).take_while(|(a, b)| a == b).count();
                state.brokers[1 - b].log = leader.log.clone();
                state.brokers[1 - b].remembers_from = follower.remembers_from.min(common);
                if is_acknowledged {
                    state.brokers.iter_mut().for_each(|broker| broker.high_watermark = leader.log.len());
                    state.committed = leader.log.clone();
                }
            }
            Action::Forget(b) => {
                let broker = &mut state.brokers[b];
                let (_, at) = broker.last_ended()?;
                only_if(at + 1 == broker.log.len() && at < broker.high_watermark)?;
                (broker.remembers_from, state.has_forgotten) = (at + 1, true);
                // Only the sequence tells an older client's late batch from one of its next transaction, so the
                // rules rely on `producer.id.expiration.ms` to outlast such a batch.
                let is_like_next = |(number, epoch): &(u8, u8)| {
                    let batch = Entry::Batch { number: *number, epoch: *epoch };
                    let has_epoch = broker.log.contains(&Entry::Marker { number: *number, epoch: *epoch });
                    broker.log.contains(&batch) && has_epoch
                };
                state.network.retain(|batch| !is_like_next(batch));
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a batch is ended by the marker of its own transaction", |_, state: &State| {
                state.committed.windows(2).all(|pair| match *pair {
                    [
                        Entry::Batch { number, .. },
                        Entry::Batch { number: next, .. } | Entry::Marker { number: next, .. },
                    ] => number == next,
                    _ => true,
                })
            }),
            Property::always("an open transaction in the log is open or closing", |_, state: &State| {
                let Some(&Entry::Batch { number, .. }) = state.committed.last() else { return true };
                let agreed = state.agreed();
                (agreed.is_open && agreed.number == number)
                    || agreed.closing.iter().any(|(n, ..)| *n == number)
            }),
            Property::always("a log that remembers has one marker for a transaction", |_, state: &State| {
                let count = |wanted: u8| {
                    let is_it =
                        |entry: &&Entry| matches!(entry, Entry::Marker { number, .. } if *number == wanted);
                    state.committed.iter().filter(is_it).count()
                };
                state.has_forgotten || (1..=TRANSACTIONS).all(|number| count(number) <= 1)
            }),
            Property::sometimes(ALL_ENDED, |_, state: &State| {
                let agreed = state.agreed();
                let has_all = state.committed.len() == 2 * usize::from(TRANSACTIONS);
                has_all && !agreed.is_open && agreed.closing.is_empty() && agreed.leader_epoch == ELECTIONS
            }),
        ]
    }

    /// A log that forgets may get the same marker again and again.
    fn within_boundary(&self, state: &State) -> bool {
        state.brokers.iter().all(|broker| broker.log.len() <= 2 * usize::from(TRANSACTIONS) + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_property_fails_in_either_flow() {
        for raises_epoch in [false, true] {
            assert_eq!(Transactions { raises_epoch, without: None }.failure(), None, "{raises_epoch}");
        }
    }

    #[test]
    fn a_property_fails_for_each_disabled_rule() {
        for (rule, raises_epoch) in [
            (Rule::OnlyAgreedBatches, false),
            (Rule::OnlyOwnImages, true),
            (Rule::MarkersFirst, true),
            (Rule::CompareNumbers, true),
            (Rule::CompareEpochs, true),
            (Rule::ConfirmWhenCommitted, true),
            (Rule::WaitForMarkers, false),
        ] {
            let failure = Transactions { raises_epoch, without: Some(rule) }.failure();
            assert!(failure.is_some_and(|name| name != ALL_ENDED), "{rule:?}: {failure:?}");
        }
    }
}
