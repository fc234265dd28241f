"""Announces that a policy has changed: python policy_service.py ID TITLE"""

import sys
from datetime import UTC, datetime

from quipu import publish

policy, title = sys.argv[1:]
publish("policy.updated", {"id": policy, "title": title, "updatedAt": datetime.now(UTC)}, key=policy)
