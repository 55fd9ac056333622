//! The end of calls to a broker that is frozen or cut off. Such a broker breaks no connection, so a call that has been
//! waiting for a while asks another broker about it. Streams have their own probes.

use crate::inner::Inner;
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Age of a call at its first question, and the interval between further ones.
const FIRST_QUESTION: Duration = Duration::from_millis(900);
const QUESTION_PERIOD: Duration = Duration::from_millis(600);
/// Time for which all calls of a client share an answer.
const SHARED_FOR: Duration = Duration::from_millis(200);
/// Time for a fenced broker to show that it still works.
const LAST_CHANCE: Duration = Duration::from_millis(200);

/// The addresses of the fenced brokers in the latest answer, and when it arrived.
pub(crate) type FencedBrokers = tokio::sync::Mutex<Option<(Instant, Vec<String>)>>;

impl Inner {
    /// Completes when the cluster has fenced the broker at `address`, and that broker does not know it. One that knows it
    /// is starting or stopping, and still finishes its calls.
    pub(crate) async fn until_given_up(&self, address: &str) {
        tokio::time::sleep(FIRST_QUESTION).await;
        loop {
            if self.is_fenced(address).await {
                let own_view = self.ask_for_fenced(address, LAST_CHANCE).await.unwrap_or_default();
                if !own_view.iter().any(|fenced| fenced == address) {
                    return;
                }
            }
            tokio::time::sleep(QUESTION_PERIOD).await;
        }
    }

    async fn is_fenced(&self, address: &str) -> bool {
        let mut latest = self.health.fenced.lock().await;
        if latest.as_ref().is_none_or(|(at, _)| at.elapsed() >= SHARED_FOR) {
            let Some(other) = self.candidates().into_iter().find(|other| **other != *address) else {
                return false;
            };
            let fenced = self.ask_for_fenced(&other, QUESTION_PERIOD).await;
            if fenced.is_none() {
                self.doubt(&other);
            }
            *latest = Some((Instant::now(), fenced.unwrap_or_default()));
        }
        latest.as_ref().is_some_and(|(_, all)| all.iter().any(|fenced| fenced == address))
    }

    async fn ask_for_fenced(&self, address: &str, timeout: Duration) -> Option<Vec<String>> {
        let call = self.wire(address).ok()?.metadata(v1::MetadataRequest::default());
        let answer = tokio::time::timeout(timeout, call).await.ok()?.ok()?.into_inner();
        Some(answer.brokers.into_iter().filter(|broker| broker.fenced).map(|broker| broker.grpc).collect())
    }
}
