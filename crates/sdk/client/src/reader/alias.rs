//! Reads all topics of an alias without a group.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tokio_stream::StreamMap;

use super::{Reader, ReaderBuilder};
use crate::position::{End, Start};
use crate::record::Record;
use crate::{Error, Result};

/// The readers of an alias that is read without an end.
struct AliasReaders {
    builder: ReaderBuilder,
    readers: StreamMap<Arc<str>, Reader>,
    changes: watch::Receiver<u64>,
}

impl ReaderBuilder {
    /// As [`Self::open`], for a name that may be an alias. The settings apply to each of its topics.
    ///
    /// With an end, the topics are returned one after the other, in the order of the alias. Without
    /// an end, they are returned concurrently, and the stream follows changes of the alias: it reads
    /// an added topic from its beginning. An error other than [`Error::Undecodable`] is the last item.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_all(self) -> Result<BoxStream<'static, Result<Record>>> {
        let changes = self.client.view.changes();
        let mut readers = Vec::new();
        for topic in self.client.topics_of(&self.topic).await?.iter() {
            readers.push((topic.clone(), self.for_topic(topic).open().await?));
        }

        let records = if self.end == End::Never && self.client.view.alias(&self.topic).is_some() {
            let alias_readers =
                AliasReaders { builder: self, readers: readers.into_iter().collect(), changes };
            stream::unfold(alias_readers, |mut alias_readers| async move {
                let item = alias_readers.next().await?;
                Some((item, alias_readers))
            })
            .boxed()
        } else {
            let readers: Vec<Reader> = readers.into_iter().map(|(_, reader)| reader).collect();
            stream::iter(readers).flatten().boxed()
        };

        let until_failure = stream::unfold(Some(records), |records| async move {
            let mut records = records?;
            let item = records.next().await?;
            let is_last = !matches!(item, Ok(_) | Err(Error::Undecodable(_)));
            let rest = if is_last { None } else { Some(records) };
            Some((item, rest))
        });
        Ok(until_failure.fuse().boxed())
    }

    fn for_topic(&self, topic: &str) -> Self {
        Self { topic: topic.to_owned(), ..self.clone() }
    }
}

impl AliasReaders {
    async fn next(&mut self) -> Option<Result<Record>> {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.changes.changed() => {}
                next = self.readers.next() => return next.map(|(_, record)| record),
            }
            if let Err(error) = Box::pin(self.follow_alias()).await {
                return Some(Err(error));
            }
        }
    }

    /// Opens and closes readers to match the alias.
    async fn follow_alias(&mut self) -> Result<()> {
        let Some(topics) = self.builder.client.view.alias(&self.builder.topic) else {
            return Ok(());
        };

        let removed_topics: Vec<_> =
            self.readers.keys().filter(|it| !topics.contains(it)).cloned().collect();
        for topic in removed_topics {
            self.readers.remove(&topic);
        }

        for topic in topics.iter() {
            if !self.readers.contains_key(topic) {
                let builder = self.builder.for_topic(topic).from(Start::Earliest).start_offsets([]);
                let reader = builder.open().await?;
                self.readers.insert(topic.clone(), reader);
            }
        }
        Ok(())
    }
}
