//! Operations on links to other clusters. Nodes connect where a link tells them, so every order needs the permission to
//! alter the cluster. Records that only one side has also need the permission on their topic.

use super::Caller;
use crate::access::Resource;
use crate::error::ServeError;
use crate::link::control::{check, nodes, orders, records, status};
use crate::link::{Links, compare};
use std::sync::Arc;
use strandline_metadata::AclOperation;
use strandline_wire::v1;

/// Most topics that an audit line names.
const AUDITED_TOPICS: usize = 20;

impl Caller {
    /// Checks the permission for an order, and tells the audit log what it does.
    fn order(&self, change: &str) -> Result<&Arc<Links>, ServeError> {
        self.may_for(AclOperation::Alter, Resource::Cluster, change)?;
        self.service.ready().map(|()| &self.service.links)
    }

    /// Works without a majority unless the request wants a confirmed response.
    pub async fn link_status(
        &self,
        request: v1::LinkStatusRequest,
    ) -> Result<v1::LinkStatusResponse, ServeError> {
        self.may(AclOperation::Describe, Resource::Cluster)?;
        self.service.ready()?;
        let mut image = self.context().image();
        if request.confirmed || !request.link.is_empty() && image.links.get(&request.link).is_none() {
            image = self.service.newest_image().await?;
        }
        if !request.link.is_empty() {
            image.links.find(&request.link)?;
        }
        let mut links = status::gather(&self.service.links, &image, &request.link).await;
        if request.confirmed && self.sees(AclOperation::Alter, Resource::Cluster) {
            status::add_transactions(&image, &mut links);
        }
        Ok(v1::LinkStatusResponse { error: None, cluster_id: nodes::cluster_id(&image), links })
    }

    pub async fn check_link(
        &self,
        request: v1::CheckLinkRequest,
    ) -> Result<v1::CheckLinkResponse, ServeError> {
        check::gather(self.order(&format!("check {}", target(request.settings.as_ref())))?, request).await
    }

    pub async fn start_link(&self, request: v1::StartLinkRequest) -> Result<(), ServeError> {
        self.order(&format!("start {}", target(request.settings.as_ref())))?.start_link(request).await
    }

    pub async fn change_link(&self, request: v1::ChangeLinkRequest) -> Result<(), ServeError> {
        let pause = request.paused.map(|paused| if paused { "pause" } else { "resume" }.to_owned());
        let rate = request.bytes_per_second.map(|rate| format!("set the rate {rate} for"));
        let verbs: Vec<_> = pause.into_iter().chain(rate).collect();
        self.order(&format!("{} {}", verbs.join(" and "), named(&request.link)))?.change_link(&request).await
    }

    pub async fn finish_link(&self, request: v1::FinishLinkRequest) -> Result<(), ServeError> {
        let how = if request.force { " by force" } else { "" };
        self.order(&format!("finish {}{how}", named(&request.link)))?.finish_link(&request).await
    }

    pub async fn cut_over(&self, request: v1::CutoverRequest) -> Result<Vec<String>, ServeError> {
        let fence = match (request.fence, request.no_fence) {
            (_, true) => " and lift the fence",
            (true, _) => " with a fence",
            _ => "",
        };
        let way_back = if request.no_way_back { " without reverse replication" } else { "" };
        let change = format!("cut over {}{fence}{way_back}", topics(&request.link, &request.topics));
        self.order(&change)?.cut_over(&request).await
    }

    pub async fn go_back(&self, request: v1::GoBackRequest) -> Result<Vec<String>, ServeError> {
        self.order(&format!("go back with {}", topics(&request.link, &request.topics)))?
            .go_back(&request)
            .await
    }

    pub async fn step_mirror(&self, request: v1::StepMirrorRequest) -> Result<(), ServeError> {
        let step = |step: &v1::MirrorStep| format!("{} to {:?}", step.topic, step.state());
        let steps: Vec<_> = request.steps.iter().map(step).collect();
        self.order(&format!("set {}", topics(&request.link, &steps)))?.step_mirror(&request).await
    }

    pub async fn skip_batch(&self, request: v1::SkipBatchRequest) -> Result<(), ServeError> {
        let v1::SkipBatchRequest { topic, partition, offset, .. } = &request;
        self.order(&format!("skip offset {offset} of {topic}-{partition}"))?.skip_batch(&request).await
    }

    pub async fn copy_again(&self, request: v1::CopyAgainRequest) -> Result<(), ServeError> {
        let change = format!("delete and copy again {}", topics(&request.link, &request.topics));
        self.order(&change)?.copy_again(&request).await
    }

    pub async fn return_group(&self, request: v1::ReturnGroupRequest) -> Result<(), ServeError> {
        let links = self.order(&format!("return group {} of {}", request.group, named(&request.link)))?;
        let link = orders::find(&*links.newest_image().await?, &request.link)?.name.clone();
        links.return_group(&link, &request.group).await
    }

    pub async fn compare_link(
        &self,
        request: v1::CompareLinkRequest,
    ) -> Result<v1::CompareLinkResponse, ServeError> {
        let links = self.order(&format!("compare {}", topics(&request.link, &request.topics)))?;
        let image = links.newest_image().await?;
        let lacks =
            compare::lacks(links, &image, orders::find(&image, &request.link)?, &request.topics).await;
        Ok(v1::CompareLinkResponse { error: None, lacks })
    }

    pub async fn accept_losses(&self, request: v1::AcceptLossesRequest) -> Result<(), ServeError> {
        let change = format!("accept the losses of {}", topics(&request.link, &request.topics));
        self.order(&change)?.accept_losses(&request).await
    }

    pub async fn verify_link(
        &self,
        request: v1::VerifyLinkRequest,
    ) -> Result<v1::VerifyLinkResponse, ServeError> {
        records::verify(self.order(&format!("verify {}-{}", request.topic, request.partition))?, request)
            .await
    }

    pub async fn list_lost(&self, request: v1::ListLostRequest) -> Result<v1::ListLostResponse, ServeError> {
        records::list_lost(self.order("list lost records")?, request).await
    }

    pub async fn read_lost(
        &self,
        request: v1::ReadLostRequest,
    ) -> Result<v1::LinkRecordsResponse, ServeError> {
        let topic = request.range.as_ref().map_or("", |range| &range.topic);
        let links = self.order(&format!("read lost records of {topic}"))?;
        self.may(AclOperation::Read, Resource::Topic(topic))?;
        records::read_lost(links, request).await
    }

    pub async fn read_strays(
        &self,
        request: v1::ReadStraysRequest,
    ) -> Result<v1::LinkRecordsResponse, ServeError> {
        let links = self.order(&format!("read the strays of {}-{}", request.topic, request.partition))?;
        self.may(AclOperation::Read, Resource::Topic(&request.topic))?;
        records::read_strays(links, request).await
    }

    pub async fn add_strays(
        &self,
        request: v1::AddStraysRequest,
    ) -> Result<v1::AddStraysResponse, ServeError> {
        let links = self.order(&format!("add the strays of {}-{}", request.topic, request.partition))?;
        self.may(AclOperation::Write, Resource::Topic(&request.topic))?;
        records::add_strays(links, request).await
    }
}

fn target(settings: Option<&v1::LinkSettings>) -> String {
    settings.map(|link| format!("{} to {}", named(&link.name), link.bootstrap.join(","))).unwrap_or_default()
}

fn named(link: &str) -> String {
    if link.is_empty() { "the link".to_owned() } else { format!("link {link}") }
}

fn topics(link: &str, names: &[String]) -> String {
    let listed = match names.len() {
        0 => "all topics".to_owned(),
        1..=AUDITED_TOPICS => names.join(", "),
        count => format!("{} and {} more", names[..AUDITED_TOPICS].join(", "), count - AUDITED_TOPICS),
    };
    format!("{listed} of {}", named(link))
}
