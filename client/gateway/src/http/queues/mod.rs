//! Work queues over HTTP. The gateway keeps no state for them, so every gateway takes every receipt.

mod acknowledge;
mod create;
mod dead_letters;
mod receive;
mod redrive;
mod settle;
pub(super) mod status;

use super::declaration::{Route, Rule, Usage};
use super::groups::check_group;
use super::problem::Problem;
use crate::app::App;
use crate::route;
use serde::Deserialize;
use strandline_client::AclOperation::{Describe, DescribeConfigs, Read, Write};
use utoipa::IntoParams;

/// Most records in a response, and most acknowledgements in a request.
const MAX_RECORDS: usize = 1_000;

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(status::list, Rule::LoggedIn, Usage::Administration),
        route!(create::create, Rule::LoggedIn, Usage::Administration),
        route!(status::describe, Rule::Group(Describe, Describe), Usage::Administration),
        route!(receive::receive, Rule::Group(Read, Read), Usage::Deliver),
        route!(acknowledge::acknowledge, Rule::Group(Read, Read), Usage::Application),
        route!(settle::settle, Rule::Group(Read, Read), Usage::Administration),
        route!(redrive::redrive, Rule::Group(DescribeConfigs, Write), Usage::Administration),
        route!(dead_letters::list, Rule::Group(DescribeConfigs, Describe), Usage::Administration),
        route!(redrive::redrive_letter, Rule::Group(DescribeConfigs, Write), Usage::Administration),
        route!(redrive::discard_letter, Rule::Group(DescribeConfigs, Describe), Usage::Administration),
    ]
}

/// A queue: one topic, as one share group reads it.
#[derive(Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct QueueName {
    /// Name of the topic.
    topic: String,
    /// Name of the share group.
    group: String,
}

impl QueueName {
    /// Checks both names, and the caller's permission on the topic. The route's rule has checked the group.
    async fn check(&self, app: &App) -> Result<(), Problem> {
        check_group(&self.group)?;
        app.topic(&self.topic).await.map(drop)
    }
}
