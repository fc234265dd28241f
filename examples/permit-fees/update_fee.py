"""Announces a new permit fee: python update_fee.py 135"""

import sys
from datetime import UTC, datetime

from quipu.compat import publish

publish(topic="FeeUpdated", payload={"amount": int(sys.argv[1]), "effective": datetime.now(UTC)})
