//! Failures of the archive's bucket.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_testkit::until;

use super::{Fault, Hit, World};
use crate::cluster::BucketFailure;

/// Timeout for a request to be affected. The controller writes a token in each check interval.
const REQUEST_WAIT: Duration = Duration::from_secs(5);

impl Fault for BucketFailure {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let bucket = world.cluster.bucket()?;
            bucket.set_failure(Some(*self));

            let affected = until("a request to the bucket", REQUEST_WAIT, || async {
                ensure!(bucket.affected_requests() > 0, "none has arrived");
                Ok(())
            });
            let bit = affected.await.is_ok();

            // Only the clients that read archived records may notice the fault.
            Ok(Hit::of_clients(bit, "for all nodes".to_owned()))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        let healed = world.cluster.bucket().map(|bucket| bucket.set_failure(None));
        std::future::ready(healed).boxed()
    }
}
