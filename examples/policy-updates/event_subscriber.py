from quipu import run, subscribe


@subscribe("policy.updated", max_deliveries=3)
def on_policy_updated(policy):
    if not policy["title"]:
        raise ValueError(f"policy {policy['id']} has no title")
    print("policy changed:", policy["id"])


run()
