"""`python -m quipu` is the command `quipu-worker`."""

import sys

from ._supervisor.command import main

if __name__ == "__main__":
    sys.exit(main())
