//! The one state of each broker. Voters, placement, the guard against mass failures and health all count by it.
//!
//! ```text
//!   Up ◀─▶ NearlyFull ◀─▶ Full                 unfenced: the state of the disk
//!    │ fenced        ▲ unfenced, from any state below
//!    ▼               │
//!   Away ──────────▶ Lost ──────────▶ Replaced
//!    │   for long     ▲   others have its replicas and its vote
//!    └──▶ Awaited ────┘
//!         while half of the brokers are away together
//! ```
//!
//! The controller decides the states, and records them with `SetBrokerState` from metadata version 15 on. Without a
//! record, a broker is `Up` or `Away`.

use crate::image::{Broker, Image};
use serde::{Deserialize, Serialize};
use strandline_record::BrokerId;

/// The state of a registered broker, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BrokerState {
    /// It is unfenced, and its disk has room.
    Up,
    /// It is unfenced and takes records, but its disk has no room for further replicas.
    NearlyFull,
    /// It is unfenced, and its disk takes no records.
    Full,
    /// It is fenced, and keeps its replicas and its vote, because it probably only restarts.
    Away,
    /// It has been away for `replica.replace.after.ms`, and keeps its replicas and its vote all the same. Half of the
    /// brokers are away together, so the cause is probably a network or a power supply, and copying would make it worse.
    Awaited,
    /// It has been away for `replica.replace.after.ms`, and other brokers take its replicas and its vote.
    Lost,
    /// It is away, has neither a replica nor a vote, and counts for nothing. It can still return.
    Replaced,
}

impl BrokerState {
    /// Whether a broker in this state is fenced.
    pub fn is_fenced(self) -> bool {
        self >= BrokerState::Away
    }

    /// Whether the cluster has stopped waiting for a broker in this state.
    pub fn is_given_up(self) -> bool {
        self >= BrokerState::Lost
    }

    /// The name in responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::NearlyFull => "nearly-full",
            Self::Full => "full",
            Self::Away => "away",
            Self::Awaited => "awaited",
            Self::Lost => "lost",
            Self::Replaced => "replaced",
        }
    }
}

/// A broker's state, as the controller has recorded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedState {
    /// The state.
    pub state: BrokerState,
    /// Milliseconds for which the broker has been fenced, or `Full`, at least. The next controller counts on from here.
    pub outage_ms: u64,
}

impl RecordedState {
    /// The state of a broker without a record.
    pub fn initial(broker: &Broker) -> Self {
        let state = if broker.fenced { BrokerState::Away } else { BrokerState::Up };
        RecordedState { state, outage_ms: 0 }
    }
}

impl Image {
    /// Returns the recorded state of a broker with its duration; `None` if the broker is not registered.
    pub fn recorded_state(&self, id: BrokerId) -> Option<RecordedState> {
        let broker = self.broker(id)?;
        Some(self.broker_states.get(&id).copied().unwrap_or_else(|| RecordedState::initial(broker)))
    }

    /// Returns the state of a broker. One that is not registered counts for nothing, like a replaced one.
    pub fn broker_state(&self, id: BrokerId) -> BrokerState {
        self.recorded_state(id).map_or(BrokerState::Replaced, |recorded| recorded.state)
    }

    /// The brokers that count: all registered ones that have not been replaced.
    pub fn counted_brokers(&self) -> impl Iterator<Item = &Broker> {
        let brokers = self.brokers.values().map(|broker| &**broker);
        brokers.filter(|broker| self.broker_state(broker.id) != BrokerState::Replaced)
    }
}
