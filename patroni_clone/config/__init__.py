"""Reads the configuration from files, the environment and the DCS, validates it, and merges it with the defaults."""

from .configuration import Config
from .document import ConfigError
from .merging import merge
from .version_placeholder import CACHE

__all__ = ["CACHE", "Config", "ConfigError", "merge"]
