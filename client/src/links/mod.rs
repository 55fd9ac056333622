//! Links to other clusters: moving from Kafka, and mirrors between two Strandline clusters. [`Links`] has the calls.
//!
//! *Here* is the cluster of the client, *there* the one at the other end of the link. The nodes do the copying, so a
//! link goes on when the client has ended. Users of a Kafka cluster are added with [`Admin::import_user`].

/// Makes a call of the service at any node, with retries.
macro_rules! call {
    ($links:expr, $what:expr, $effect:expr, $method:ident, $request:expr) => {{
        let called = $links
            .client
            .inner
            .call_service($what, $effect, |channel| service(channel).$method($request.to_owned()));
        called.await.map_err(|error| error.lacking("links"))
    }};
}

mod check;
mod compare;
mod mirror;
mod records;
mod settings;
mod status;

pub use check::{CheckedNode, CheckedTopic, LinkCheck, LinkFinding};
pub use compare::{Lack, LackKind};
pub use mirror::{Switch, Switched};
pub use records::{Difference, LinkPage, LostRange, LostRecords, Verification};
pub use settings::{Cutover, LinkKind, LinkLogin, LinkSasl, LinkSettings, LinkTls, NameFilter};
pub use status::{LinkCounters, LinkGroup, LinkPartition, LinkState, LinkStatus, LinkTopic};

use crate::admin::Admin;
use crate::call::{Effect, impl_call_response};
use crate::client::Client;
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::types::TopicPartition;
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_wire::v1;
use strandline_wire::v1::links_client::LinksClient;

/// Time for a node to respond to a check. It gives the other nodes a minute.
const CHECK_TIMEOUT: Duration = Duration::from_secs(75);

impl_call_response!(
    CheckLinkResponse,
    MovedTopicsResponse,
    LinkStatusResponse,
    VerifyLinkResponse,
    ListLostResponse,
    LinkRecordsResponse,
    AddStraysResponse,
    CompareLinkResponse,
);

impl Admin {
    /// Returns the interface for links to other clusters.
    pub fn links(&self) -> Links {
        Links { client: self.client.clone() }
    }
}

/// Manages the links of a cluster. Created by [`Admin::links`]; cheap to clone.
///
/// An empty name of a link means the cluster's only link, and an empty list of topics all topics of the link.
/// [`list`](Self::list) and [`status`](Self::status) need the permission to `describe` the cluster, all other methods
/// the right to `alter` it. `REJECTED` means that there is no such link, or that a precondition is not met.
///
/// ```no_run
/// use strandline_client::Client;
/// use strandline_client::links::{Cutover, LinkSettings};
/// # async fn run() -> strandline_client::Result<()> {
/// let links = Client::builder().bootstrap("127.0.0.1:7070").connect().await?.admin().links();
/// links.start(&LinkSettings::new("old", ["kafka-1:9092"])).await?;
/// println!("{} records behind", links.status("old").await?.records_behind());
/// links.cutover("old", &Cutover::default()).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Links {
    client: Client,
}

impl Links {
    /// Has every node try the other cluster, and says what a move takes and what is in its way. Changes nothing.
    pub async fn check(&self, settings: &LinkSettings) -> Result<LinkCheck> {
        let request = v1::CheckLinkRequest { settings: Some(settings.wire()) };
        // Waits until the cluster is ready. The check itself may take longer than the time-out of a request.
        self.describe("", true).await?;
        let inner = &self.client.inner;
        let mut last = Error::connection("no broker is known");
        for address in inner.candidates() {
            let request = request.clone();
            let checked = inner.call_connection(&address, CHECK_TIMEOUT, |connection| {
                service(connection.channel).check_link(request)
            });
            match checked.await {
                Ok(checked) => return Ok(LinkCheck::parse(checked.check.unwrap_or_default())),
                Err(error) => last = error.without_effect(),
            }
            if !last.is_retriable() {
                break;
            }
        }
        Err(last.context("check the link"))
    }

    /// Starts a link; its topics appear within a few seconds. If the link exists and leads to the same cluster, this
    /// replaces its settings, for example after a change of the password.
    ///
    /// # Errors
    /// `REJECTED` also if the other cluster cannot be reached or refuses the login.
    pub async fn start(&self, settings: &LinkSettings) -> Result<()> {
        self.start_with(settings.wire(), String::new(), false).await
    }

    async fn start_with(
        &self,
        settings: v1::LinkSettings,
        cluster_id: String,
        is_primary: bool,
    ) -> Result<()> {
        let what = format!("start link {}", settings.name);
        let request = v1::StartLinkRequest { settings: Some(settings), cluster_id, is_primary };
        call!(self, what, Effect::Idempotent, start_link, request).map(drop)
    }

    /// Returns all links with their progress, ordered by name.
    pub async fn list(&self) -> Result<Vec<LinkStatus>> {
        Ok(self.describe("", false).await?.links.into_iter().map(LinkStatus::parse).collect())
    }

    /// Returns a link with its progress.
    pub async fn status(&self, link: &str) -> Result<LinkStatus> {
        only(self.describe(link, false).await?.links).map(LinkStatus::parse)
    }

    fn describe<'a>(
        &'a self,
        link: &'a str,
        confirmed: bool,
    ) -> BoxFuture<'a, Result<v1::LinkStatusResponse>> {
        Box::pin(async move {
            let request = v1::LinkStatusRequest { link: link.to_owned(), confirmed };
            call!(self, "describe links".to_owned(), Effect::ReadOnly, link_status, request)
        })
    }

    /// Stops copying in both directions, until [`resume`](Self::resume).
    pub async fn pause(&self, link: &str) -> Result<()> {
        self.change(link, Some(true), None).await
    }

    /// Continues after [`pause`](Self::pause).
    pub async fn resume(&self, link: &str) -> Result<()> {
        self.change(link, Some(false), None).await
    }

    /// Limits the bytes per second of the whole link; 0 removes the limit.
    pub async fn set_rate(&self, link: &str, bytes_per_second: u64) -> Result<()> {
        self.change(link, None, Some(bytes_per_second)).await
    }

    async fn change(&self, link: &str, paused: Option<bool>, bytes_per_second: Option<u64>) -> Result<()> {
        let request = v1::ChangeLinkRequest { link: link.to_owned(), paused, bytes_per_second };
        call!(self, "change the link".to_owned(), Effect::Idempotent, change_link, request).map(drop)
    }

    /// Begins the move of producers: topics become [closing](LinkState::Closing), and open by themselves when nothing
    /// is written there any more. Returns at once, with the topics whose state it has changed. Without named
    /// topics, it waits some seconds for a link that is [listing](LinkStatus::listing), and is then refused.
    pub async fn cutover(&self, link: &str, options: &Cutover) -> Result<Vec<String>> {
        let request = options.wire(link);
        Ok(call!(self, "begin the cutover".to_owned(), Effect::Idempotent, cutover, request)?.topics)
    }

    /// Undoes a cutover. Open topics become [returning](LinkState::Returning), and copying by themselves when the other
    /// side has all records. Returns at once, with the topics whose state it has changed. [`compare`](Self::compare)
    /// then says whether the other cluster lacks anything else.
    pub async fn back(&self, link: &str, topics: &[String]) -> Result<Vec<String>> {
        let request = v1::GoBackRequest { link: link.to_owned(), topics: topics.to_vec() };
        Ok(call!(self, "go back".to_owned(), Effect::Idempotent, go_back, request)?.topics)
    }

    /// Ends a link. Its topics become ordinary ones, and settings that it has changed there are restored.
    ///
    /// # Errors
    /// Without `force`: `REJECTED` if a topic is not open, if a change there cannot be undone, or if a move from Kafka
    /// [lacks](Self::compare) something here.
    pub async fn finish(&self, link: &str, force: bool) -> Result<()> {
        let request = v1::FinishLinkRequest { link: link.to_owned(), force };
        call!(self, "finish the link".to_owned(), Effect::NotIdempotent, finish_link, request).map(drop)
    }

    /// Leaves out the batch with this offset, at which the partition has stopped because it is damaged or too large.
    pub async fn skip(&self, link: &str, partition: &TopicPartition, offset: i64) -> Result<()> {
        let what = format!("skip offset {offset} of {partition}");
        let link = link.to_owned();
        let topic = partition.topic.to_string();
        let request = v1::SkipBatchRequest { link, topic, partition: partition.partition, offset };
        call!(self, what, Effect::Idempotent, skip_batch, request).map(drop)
    }

    /// Deletes the copies of these topics, which must be named and [copying](LinkState::Copying), and copies them anew.
    pub async fn copy_again(&self, link: &str, topics: &[String]) -> Result<()> {
        let request = v1::CopyAgainRequest { link: link.to_owned(), topics: topics.to_vec() };
        call!(self, "copy topics again".to_owned(), Effect::NotIdempotent, copy_again, request).map(drop)
    }

    /// Lets a group run there again, with the offsets that it has here.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if it has members here.
    pub async fn return_group(&self, link: &str, group: &str) -> Result<()> {
        let request = v1::ReturnGroupRequest { link: link.to_owned(), group: group.to_owned() };
        call!(self, format!("return group {group}"), Effect::Idempotent, return_group, request).map(drop)
    }
}

fn service(channel: Channel) -> LinksClient<Channel> {
    LinksClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn only(mut links: Vec<v1::LinkInfo>) -> Result<v1::LinkInfo> {
    match links.len() {
        0 => Err(rejected("the cluster has no link")),
        1 => Ok(links.remove(0)),
        count => Err(rejected(format!("the cluster has {count} links; name one"))),
    }
}

fn rejected(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Broker(ErrorCode::Rejected), message)
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}
