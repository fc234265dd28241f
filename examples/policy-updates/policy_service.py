"""Announces that a policy has changed: python policy_service.py ID TITLE"""

import sys
from datetime import UTC, datetime

import quipu

bus = quipu.Bus("policies")

policy, title = sys.argv[1:]
bus.publish({"id": policy, "title": title, "updatedAt": datetime.now(UTC)}, topic="policy.updated", key=policy)
