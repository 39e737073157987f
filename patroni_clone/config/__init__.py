"""Reads the configuration from files, the environment and the DCS, validates it, and merges it with the defaults.

configuration  `Config`, which loads, reloads and caches the daemon's configuration
sources        reads the local configuration; see also `document`, `environment` and `secret_sources`
schema         the table of all keys, which `keys` declares
validation     runs the `checks`
usable         replaces each invalid value with the default or the previous value
merging        merges the local and the dynamic configuration
redact         hides secrets
"""

from .configuration import Config
from .document import ConfigError
from .merging import merge
from .version_placeholder import CACHE

__all__ = ["CACHE", "Config", "ConfigError", "merge"]
