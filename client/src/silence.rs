//! The end of calls to a broker that is frozen or cut off. Such a broker breaks no connection, so a call that has been
//! waiting for a while asks another broker about it. Streams have their own probes.

use crate::error::{Error, ErrorCode, ErrorKind};
use crate::inner::{Inner, run_in_task};
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Age of a call at its first question, and the interval between further ones.
const FIRST_QUESTION: Duration = Duration::from_millis(900);
const QUESTION_PERIOD: Duration = Duration::from_millis(600);
/// Time for which all calls of a client share a response.
const SHARED_FOR: Duration = Duration::from_millis(200);
/// Time for a fenced broker to show that it still works.
const LAST_CHANCE: Duration = Duration::from_millis(200);

/// The latest response of another broker, and when it arrived.
pub(crate) type FencedBrokers = tokio::sync::Mutex<Option<(Instant, v1::MetadataResponse)>>;

impl Inner {
    /// Completes when the cluster has fenced the broker at `address`, and that broker does not know it. One that knows it
    /// is starting or stopping, and still finishes its calls. Returns the error for a call that waits.
    pub(crate) async fn until_given_up(&self, address: &str) -> Error {
        tokio::time::sleep(FIRST_QUESTION).await;
        loop {
            if let Some(index) = self.fenced_at(address).await {
                let own_view = self.ask_for_brokers(address, LAST_CHANCE).await;
                if own_view.is_none_or(|view| has_missed_fence(&view, address, index)) {
                    self.doubt(address);
                    let message =
                        format!("{address} does not respond, and the cluster has taken it out of service");
                    return Error::new(ErrorKind::Broker(ErrorCode::RequestTimedOut), message);
                }
            }
            tokio::time::sleep(QUESTION_PERIOD).await;
        }
    }

    /// The index of another broker's metadata, if the broker at `address` is fenced in it.
    async fn fenced_at(&self, address: &str) -> Option<u64> {
        let inner = self.clone();
        let address = address.to_owned();
        run_in_task(async move { inner.fenced_in_shared_view(&address).await }).await?
    }

    async fn fenced_in_shared_view(&self, address: &str) -> Option<u64> {
        let mut latest = self.health.fenced.lock().await;
        if latest.as_ref().is_none_or(|(at, _)| at.elapsed() >= SHARED_FOR) {
            let other = self.candidates().into_iter().find(|other| **other != *address)?;
            let view = self.ask_for_brokers(&other, QUESTION_PERIOD).await;
            if view.is_none() {
                self.doubt(&other);
            }
            *latest = Some((Instant::now(), view.unwrap_or_default()));
        }
        let (_, view) = latest.as_ref()?;
        is_fenced(view, address).then_some(view.metadata_index)
    }

    async fn ask_for_brokers(&self, address: &str, timeout: Duration) -> Option<v1::MetadataResponse> {
        let call = self.wire(address).ok()?.metadata(v1::MetadataRequest::default());
        Some(tokio::time::timeout(timeout, call).await.ok()?.ok()?.into_inner())
    }
}

/// A new broker may have the address of a fenced one.
fn is_fenced(view: &v1::MetadataResponse, address: &str) -> bool {
    let at_address = || view.brokers.iter().filter(|broker| broker.grpc == address);
    at_address().next().is_some() && at_address().all(|broker| broker.fenced)
}

/// A broker with newer metadata than `index` is back in service, and the other one lags or is cut off.
fn has_missed_fence(own_view: &v1::MetadataResponse, address: &str, index: u64) -> bool {
    own_view.metadata_index < index && !is_fenced(own_view, address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(metadata_index: u64, fenced: &[bool]) -> v1::MetadataResponse {
        let broker =
            |fenced: &bool| v1::BrokerInfo { grpc: "a:1".into(), fenced: *fenced, ..Default::default() };
        v1::MetadataResponse {
            metadata_index,
            brokers: fenced.iter().map(broker).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn an_outdated_fence_ends_no_call() {
        assert!(has_missed_fence(&view(4, &[false]), "a:1", 5));
        assert!(!has_missed_fence(&view(4, &[true]), "a:1", 5));
        assert!(!has_missed_fence(&view(6, &[false]), "a:1", 5));
    }

    #[test]
    fn a_broker_is_not_taken_for_its_predecessor_at_the_address() {
        assert!(is_fenced(&view(1, &[true]), "a:1"));
        assert!(!is_fenced(&view(1, &[true, false]), "a:1"));
        assert!(!is_fenced(&view(1, &[true]), "b:1"));
    }
}
