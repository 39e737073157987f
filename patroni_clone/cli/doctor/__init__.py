"""`patronictl doctor`: checks a cluster from the machine where it runs, and names a remedy for each problem."""

from .command import run

__all__ = ["run"]
