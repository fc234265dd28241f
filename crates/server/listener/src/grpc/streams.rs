//! The service `Streams`.

use quipu_broker::streams::ReadStream;
use quipu_proto::v1;
use quipu_types::PartitionId;

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(append).unary(read).unary(list).unary(delete);
    methods.unary(send_request).unary(get_label);
}

pub(super) async fn append(
    call: Call,
    request: v1::AppendStreamRequest,
) -> Handled<v1::AppendStreamResponse> {
    let partition = parse_partition(request.stream.as_ref())?;
    let write = request.try_into()?;
    Ok(call.caller.write_stream(partition, write, call.deadline).await?.into())
}

async fn read(call: Call, request: v1::ReadStreamRequest) -> Handled<v1::ReadStreamResponse> {
    let partition = parse_partition(request.stream.as_ref())?;
    let stream = request.stream.unwrap_or_default().name;
    let command = ReadStream { partition, stream, from: request.from, max: request.max };
    let (page, permit) =
        call.caller.read_stream(&command, &call.fetch_quota(), call.deadline).await?;
    call.hold_until_written(permit);
    Ok(page.into())
}

async fn list(call: Call, request: v1::ListStreamsRequest) -> Handled<v1::ListStreamsResponse> {
    let topic = validate::topic_id(&request.topic_id, || "topic_id".to_owned())?;
    let partition = PartitionId::new(topic, validate::partition(request.partition));
    let query = request.try_into()?;
    let (found, permit) =
        call.caller.list_streams(partition, query, &call.fetch_quota(), call.deadline).await?;
    call.hold_until_written(permit);
    Ok(found.into())
}

async fn send_request(
    call: Call,
    request: v1::RequestStreamRequest,
) -> Handled<v1::AppendStreamResponse> {
    let partition = parse_partition(request.stream.as_ref())?;
    Ok(call.caller.request_stream(partition, request.into(), call.deadline).await?.into())
}

async fn get_label(call: Call, request: v1::GetLabelRequest) -> Handled<v1::GetLabelResponse> {
    let partition = parse_partition(request.stream.as_ref())?;
    let stream = request.stream.unwrap_or_default().name;
    let status = call.caller.stream_status(partition, &stream, call.deadline).await?;
    let label = status.label.map(|label| label.to_string());
    Ok(v1::GetLabelResponse { head: status.head, label, error: None })
}

async fn delete(call: Call, request: v1::DeleteStreamRequest) -> Handled<v1::DeleteStreamResponse> {
    let partition = parse_partition(request.stream.as_ref())?;
    let write = request.try_into()?;
    let revision = call.caller.write_stream(partition, write, call.deadline).await?.last_revision;
    Ok(v1::DeleteStreamResponse { revision, error: None })
}

fn parse_partition(stream: Option<&v1::StreamRef>) -> Result<PartitionId, Refusal> {
    let stream = stream.ok_or_else(|| Refusal::malformed("stream", "it must be set"))?;
    let topic = validate::topic_id(&stream.topic_id, || "stream.topic_id".to_owned())?;
    Ok(PartitionId::new(topic, validate::partition(stream.partition)))
}
