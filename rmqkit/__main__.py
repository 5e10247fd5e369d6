"""Run the ``rmqkit`` command with ``python -m rmqkit``."""

import sys

from rmqkit.cli import main

if __name__ == "__main__":
    sys.exit(main())
