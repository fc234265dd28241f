//! How much of a command's work the caller's login can do itself.

use futures::future::try_join3;
use quipu_client::{Enforcement, Error, ErrorCode, Result};

use crate::flow::Flow;

/// What a login may do with the stores of a flow. It only selects the calls to make, because the
/// nodes enforce the rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It can at most store requests.
    Sender,
    /// It can read histories, so it checks a request before it stores it.
    Reader,
    /// It can also append events, so it answers its own requests.
    Writer,
}

impl Flow {
    /// Runs a command that is safe to repeat. After a denial, it runs again if the role has changed.
    pub(crate) async fn in_role<T, F>(&self, command: impl Fn(Role) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        Self::check_name(self.name())?;
        let was_known = self.0.role.lock().is_some();
        let role = self.role().await?;

        let result = Box::pin(command(role)).await;
        if was_known && result.as_ref().is_err_and(Error::is_denied) {
            let current = self.learn_role().await?;
            if current != role {
                return Box::pin(command(current)).await;
            }
        }
        result
    }

    /// Whether a list of queues is certain to include `queue`, if it exists.
    pub(crate) async fn may_list_queue(&self, queue: &str) -> Result<bool> {
        if self.role().await? == Role::Writer || self.may("join", queue).await? {
            return Ok(true);
        }

        let admin = self.client().admin();
        Ok(Box::pin(admin.test_access(None, "inspect")).await?.is_allowed)
    }

    async fn role(&self) -> Result<Role> {
        let known = *self.0.role.lock();
        match known {
            Some(role) => Ok(role),
            None => self.learn_role().await,
        }
    }

    async fn learn_role(&self) -> Result<Role> {
        let role = Box::pin(self.ask_role()).await?;
        *self.0.role.lock() = Some(role);
        Ok(role)
    }

    /// Asks a node. Trying the calls instead would put denials into the audit log.
    async fn ask_role(&self) -> Result<Role> {
        let is_enforced = match Box::pin(self.client().admin().who_am_i()).await {
            // The server has no access control.
            Err(error) if error.code() == Some(ErrorCode::LevelUnsupported) => false,
            identity => identity?.enforcement == Enforcement::Require,
        };
        if !is_enforced {
            return Ok(Role::Writer);
        }

        let rights = try_join3(
            self.may("subscribe", self.store()),
            self.may("subscribe", &self.0.definitions),
            self.may("publish", self.store()),
        );
        Ok(match rights.await? {
            (true, true, true) => Role::Writer,
            (true, true, false) => Role::Reader,
            _ => Role::Sender,
        })
    }

    async fn may(&self, action: &str, topic: &str) -> Result<bool> {
        let permission = format!("{action}:{topic}");
        let admin = self.client().admin();
        Ok(Box::pin(admin.test_access(None, &permission)).await?.is_allowed)
    }
}
