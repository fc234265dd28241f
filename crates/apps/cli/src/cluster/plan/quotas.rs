//! Computes the changes of quotas that a topology file requires.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::{AccessChange, Admin};
use quipu_insight::access::limits_of;

use super::super::topology::Topology;
use super::{Action, Change, Plan, Planned, Step, Undeclared, deletion, differences};

const QUOTA: &str = "quota";

impl Plan {
    /// Adds the changes of quotas, unless the file has no list of them.
    pub(super) async fn compare_quotas(
        &mut self,
        admin: &Admin,
        topology: &Topology,
        undeclared: Undeclared,
    ) -> quipu_client::Result<()> {
        let Some(specs) = &topology.quotas else { return Ok(()) };
        let mut present: BTreeMap<_, _> = admin
            .list_quotas()
            .await?
            .iter()
            .map(|quota| (quota.target.clone(), limits_of(quota)))
            .collect();

        let mut declared = BTreeSet::new();
        let mut changes = Vec::new();
        for (number, spec) in (1..).zip(specs) {
            let quota = match spec.parse() {
                Ok(quota) => quota,
                Err(invalid) => {
                    self.refuse(QUOTA, &format!("number {number}"), invalid.to_string());
                    continue;
                }
            };

            let name = quota.target.clone();
            let after = limits_of(&quota);
            let before = present.remove(&name);
            let is_duplicate = !declared.insert(name.clone());
            if is_duplicate {
                self.refuse(QUOTA, &name, "it is declared twice: keep one of the two".to_owned());
            } else if before.as_ref() == Some(&after) {
                self.unchanged += 1;
            } else {
                let action = if before.is_none() { Action::Create } else { Action::Change };
                let details = differences(&before.unwrap_or_default(), &after);
                changes.push(AccessChange::SetQuota(quota.clone()));
                self.changes.push(Planned {
                    change: Change { kind: QUOTA, name, action, details },
                    step: Step::Access(AccessChange::SetQuota(quota)),
                });
            }
        }

        if let Err(error) = admin.preview_change_access(changes).await {
            self.add_failed_preview(QUOTA, "list", error)?;
        }

        let step = |target| Step::Access(AccessChange::DeleteQuota(target));
        self.prune(present.keys().map(|target| deletion(QUOTA, target, step)), undeclared);
        Ok(())
    }
}
