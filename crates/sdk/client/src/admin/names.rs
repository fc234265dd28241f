//! Topic aliases, and the rule for the names of new topics.

use quipu_proto::v1;

use super::{Admin, Mode, Names, NewTopic, TopicDescription, require_description};
use crate::Result;

impl Admin {
    /// Creates an alias of 1 to 16 existing topics, or replaces its list of topics.
    ///
    /// Producers write to the last topic, and follow a change within 30 s. Consumers read all the
    /// topics concurrently, so events of different topics are not ordered. They stop reading a topic
    /// that is removed from the list, even if it has unread events.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// client.admin().set_alias("complaints", ["complaints.v1", "complaints.v2"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `INVALID_ALIAS`, `UNKNOWN_TOPIC`, or `TOPIC_EXISTS` if a topic has the alias's name.
    pub async fn set_alias<T: Into<String>>(
        &self,
        name: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<()> {
        let action = format!("set alias {name:?}");
        let topics = topics.into_iter().map(Into::into).collect();
        let request = v1::SetAliasRequest { name: name.to_owned(), topics, ..<_>::default() };
        self.shared.call(action, request).await?;
        self.shared.want_refresh();
        Ok(())
    }

    /// Removes an alias. Its topics are kept.
    ///
    /// # Errors
    /// `UNKNOWN_ALIAS`.
    pub async fn delete_alias(&self, name: &str) -> Result<()> {
        let action = format!("remove alias {name:?}");
        let request = v1::DeleteAliasRequest { name: name.to_owned(), ..<_>::default() };
        self.shared.call(action, request).await?;
        self.shared.want_refresh();
        Ok(())
    }

    /// The naming rule and the aliases.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn describe_names(&self) -> Result<Names> {
        let action = "describe the aliases and the topic-name-rule";
        self.shared.call(action, v1::DescribeNamesRequest {}).await
    }

    /// Sets the regular expression that the whole name of each new topic must match, or removes it.
    /// Returns the existing topics that do not match it. They are not affected.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if the rule is invalid, or if no name can match it.
    pub async fn set_topic_name_rule(&self, rule: Option<&str>) -> Result<Vec<String>> {
        self.put_name_rule(rule, Mode::Apply).await
    }

    /// What [`Self::set_topic_name_rule`] would return.
    ///
    /// # Errors
    /// As [`Self::set_topic_name_rule`].
    pub async fn preview_topic_name_rule(&self, rule: Option<&str>) -> Result<Vec<String>> {
        self.put_name_rule(rule, Mode::Preview).await
    }

    async fn put_name_rule(&self, rule: Option<&str>, mode: Mode) -> Result<Vec<String>> {
        let action = "set the topic-name-rule";
        let rule = rule.map(str::to_owned);
        let validate_only = mode == Mode::Preview;
        let request = v1::SetTopicNameRuleRequest { rule, validate_only, ..<_>::default() };
        Ok(self.shared.call(action, request).await?.mismatched_topics)
    }

    /// What [`Self::create_topic`] would return after the naming rule was changed to `rule`. It
    /// needs the permission `operate`.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn preview_topic_under_rule(
        &self,
        topic: NewTopic,
        rule: Option<&str>,
    ) -> Result<TopicDescription> {
        let action = format!("validate topic {:?}", topic.name);
        let mut request = topic.validate_only().into_proto();
        request.assumed_name_rule = Some(rule.unwrap_or_default().to_owned());
        let response = self.shared.call(action, request).await?;
        Ok(TopicDescription::from_proto(require_description(response.topic)?))
    }
}
