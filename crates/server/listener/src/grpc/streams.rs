//! The service `Streams`.

use quipu_broker::streams::ReadStream;
use quipu_proto::v1;
use quipu_types::PartitionId;

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(append).unary(read).unary(delete);
}

async fn append(call: Call, it: v1::AppendStreamRequest) -> Handled<v1::AppendStreamResponse> {
    let partition = partition(it.stream.as_ref())?;
    let write = it.try_into()?;
    Ok(call.caller.write_stream(partition, write, call.deadline).await?.into())
}

async fn read(call: Call, it: v1::ReadStreamRequest) -> Handled<v1::ReadStreamResponse> {
    let partition = partition(it.stream.as_ref())?;
    let stream = it.stream.unwrap_or_default().name;
    let request = ReadStream { partition, stream, from: it.from, max: it.max };
    let share = call.share.unwrap_or_default();
    let (page, permit) = call.caller.read_stream(&request, &share, call.deadline).await?;
    call.reservation.get_or_init(|| permit);
    Ok(page.into())
}

async fn delete(call: Call, it: v1::DeleteStreamRequest) -> Handled<v1::DeleteStreamResponse> {
    let partition = partition(it.stream.as_ref())?;
    let write = it.try_into()?;
    let revision = call.caller.write_stream(partition, write, call.deadline).await?.last_revision;
    Ok(v1::DeleteStreamResponse { revision, error: None })
}

fn partition(given: Option<&v1::StreamRef>) -> Result<PartitionId, Refusal> {
    let given = given.ok_or_else(|| Refusal::malformed("stream", "it must be set"))?;
    let topic = validate::topic_id(&given.topic_id, || "stream.topic_id".to_owned())?;
    Ok(PartitionId::new(topic, validate::partition(given.partition)))
}
