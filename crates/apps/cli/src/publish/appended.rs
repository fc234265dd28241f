//! The events of `quipu stream append`, which get their envelope and schema as those of `quipu pub`.

use anyhow::{Context, ensure};
use quipu_client::{Client, NewRecord, RecordHeader};
use quipu_types::limits::{BATCH_BYTES_MAX, STREAM_CALL_EVENTS_MAX};
use quipu_types::stream::ID_HEADER;

use super::lines::Lines;
use super::{Template, parse_headers};
use crate::args::AppendArgs;
use crate::exit::Failure;

pub(crate) async fn events(client: &Client, args: &AppendArgs) -> anyhow::Result<Vec<NewRecord>> {
    let header = |name: &str, value: String| RecordHeader::new(name, Some(value.into()));
    let mut template = Template {
        topic: args.name.store.clone(),
        headers: parse_headers(&args.headers)?,
        event_type: args.event_type.clone(),
        ..Template::default()
    };
    if let Some(tenant) = &args.tenant {
        template.headers.push(header("ce_tenant", tenant.clone()));
    }
    if !args.no_encode {
        template.choose_schemas(client).await?;
    }

    let shared_header_count = template.headers.len();
    let mut events = Vec::new();
    for (number, value) in (1..).zip(read_values(&args.events).await?) {
        template.headers.truncate(shared_header_count);
        if let Some(id) = &args.id {
            let id = if number == 1 { id.clone() } else { format!("{id}.{number}") };
            template.headers.push(header(ID_HEADER, id));
        }
        events.push(template.record(value).with_context(|| format!("event {number}"))?);
    }
    Ok(events)
}

async fn read_values(given: &[String]) -> anyhow::Result<Vec<Vec<u8>>> {
    if !given.is_empty() && given != ["-"] {
        return Ok(given.iter().map(|it| it.as_bytes().to_vec()).collect());
    }

    let mut lines = Lines::open(None)?;
    let mut values = Vec::new();
    let mut total_bytes = 0;
    while let Some(chunk) = lines.next().await.transpose()? {
        values.extend(chunk.lines.into_iter().filter(|line| !line.is_empty()));
        total_bytes += usize::try_from(chunk.input_bytes)?;
        ensure!(
            values.len() <= STREAM_CALL_EVENTS_MAX && total_bytes <= BATCH_BYTES_MAX,
            Failure::usage(format!(
                "an append has at most {STREAM_CALL_EVENTS_MAX} events and {BATCH_BYTES_MAX} \
                 bytes: split the input"
            ))
        );
    }
    Ok(values)
}
