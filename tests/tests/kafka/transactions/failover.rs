//! A transaction outlives its coordinator.

use std::net::SocketAddr;

use anyhow::bail;

use super::*;
use crate::kafka::groups::failover::Nodes;

/// Tries each node until `attempt` succeeds at one, as it does at a leader or a coordinator.
async fn anywhere<T>(
    ports: &[SocketAddr],
    attempt: impl AsyncFn(&mut KafkaConnection) -> Result<T>,
) -> Result<T> {
    until("a node to serve the request", WAIT, async || {
        let mut errors = Vec::new();
        for port in ports {
            match async { attempt(&mut KafkaConnection::connect(*port).await?).await }.await {
                Ok(result) => return Ok(result),
                Err(error) => errors.push(error.to_string()),
            }
        }
        bail!("{errors:?}")
    })
    .await
}

/// Sends a request, and repeats it only after the codes that make a client look for another node.
async fn send(ports: &[SocketAddr], request: impl TransactionRequest) -> Result<()> {
    let code = anywhere(ports, async |kafka| {
        let code = kafka.transact(&request).await?;
        use KafkaError::{NotCoordinator, NotLeaderOrFollower, RequestTimedOut};
        ensure!(
            ![NotCoordinator, NotLeaderOrFollower, RequestTimedOut].contains(&code),
            "{code:?}"
        );
        Ok(code)
    });
    let code = code.await?;
    ensure!(code == KafkaError::None, "{code:?}");
    Ok(())
}

async fn sees(ports: &[SocketAddr], records: &str, offset: (KafkaError, i64)) -> Result<()> {
    let found = anywhere(ports, async |kafka| {
        let found = read(kafka, COMMITTED).await?;
        ensure!(found == records, "{found:?}");
        Ok(())
    });
    found.await?;
    anywhere(ports, async |kafka| {
        let found = position(kafka, true, true).await?;
        ensure!(found == offset, "{found:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_transaction_stays_open_and_commits_after_its_coordinator_is_killed() -> Result<()> {
    let Nodes { mut cluster, ports } = Nodes::start().await?;
    let init = async |kafka: &mut KafkaConnection| {
        TransactionalProducer::init(kafka, ID, TIMEOUT_MS).await
    };
    let mut producer = anywhere(&ports, init).await?;
    let (victim, _) = anywhere(&ports, async |kafka| kafka.coordinator(ID).await).await?;
    send(&ports, producer.add_partitions(&[(TOPIC, 0)])).await?;
    send(&ports, producer.produce(TOPIC, 0, &["a"])).await?;
    send(&ports, producer.add_group(GROUP)).await?;
    send(&ports, producer.stage(GROUP, &[(TOPIC, 0, 1)])).await?;
    for port in &ports {
        let mut kafka = KafkaConnection::connect(*port).await?;
        let invalid = kafka.attempt(&producer.reinit(0)).await?;
        let expected = [KafkaError::InvalidTransactionTimeout, KafkaError::NotCoordinator];
        ensure!(expected.contains(&invalid), "a follower must redirect the client: {invalid:?}");
    }

    cluster.node(victim).kill()?;
    send(&ports, producer.add_partitions(&[(TOPIC, 0)])).await?;
    send(&ports, producer.produce(TOPIC, 0, &["b"])).await?;
    sees(&ports, "", (KafkaError::UnstableOffsetCommit, -1)).await?;
    send(&ports, producer.end(true)).await?;
    sees(&ports, "ab|", (KafkaError::None, 1)).await?;
    cluster.end();
    Ok(())
}
