"""Runs `health/disk_program.py`. A released daemon starts this path, even after its package has been upgraded."""

import os
import runpy
import sys

if __name__ == "__main__":
    # The daemon starts this file through `python -c`, which does not define __file__.
    runpy.run_path(os.path.join(os.path.dirname(sys.argv[0]), "..", "health", "disk_program.py"), run_name="__main__")
