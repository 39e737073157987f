"""What the released module `old_names` offered."""

from .importer import install
from .modules import MODULES

__all__ = ["MODULES", "install"]
