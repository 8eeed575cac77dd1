"""The release in POSTHOUSE_EARLIER, from which the tests of upgrades begin."""

import os
import subprocess


def is_before_0_4() -> bool:
    """Releases before 0.4 all report the version 0.1.0."""
    printed = subprocess.check_output([os.environ["POSTHOUSE_EARLIER"], "--version"], text=True)
    return printed.split()[1] == "0.1.0"
