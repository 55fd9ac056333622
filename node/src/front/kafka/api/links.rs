//! The questions that another Strandline cluster sends within a DescribeConfigs request (`link::catalog::peer`).

use super::cluster::refused;
use super::configs;
use crate::access::Resource;
use crate::front::kafka::call::Call;
use crate::link::catalog::peer;
use crate::link::catalog::tags::STATE_TAG;
use crate::service::cluster::ALTER_ACCESS;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

/// Responds to the request's question, or else describes its resources.
pub async fn describe_configs(call: &Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let Some(question) = request.unknown_tagged_fields.get(&STATE_TAG) else {
        return configs::describe(call, request).await;
    };
    let context = call.context();
    let response = DescribeConfigsResponse::default();
    let confirmed = async {
        call.may(ALTER_ACCESS, Resource::Cluster)?;
        context.metadata.linearize().await
    };
    if let Err(error) = confirmed.await {
        let (code, why) = refused(&error);
        return response.with_results(vec![
            DescribeConfigsResult::default().with_error_code(code).with_error_message(why),
        ]);
    }
    let state = peer::respond(&context.image(), i32::try_from(context.id.0).unwrap_or(-1), question);
    response.with_unknown_tagged_fields(state.map(|state| (STATE_TAG, state)).into_iter().collect())
}
