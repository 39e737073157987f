"""Runs `health/disk_program.py`. A released daemon starts this path, even after its package has been upgraded."""

import os
import runpy

if __name__ == "__main__":
    runpy.run_path(os.path.join(os.path.dirname(__file__), "..", "health", "disk_program.py"), run_name="__main__")
