"""Replacements for parts of the standard library that Python 3.10 lacks."""

import sys
from datetime import datetime

if sys.version_info >= (3, 11):
    from datetime import UTC
    from enum import StrEnum
else:
    from datetime import timezone
    from enum import Enum

    from dateutil.parser import isoparse

    UTC = timezone.utc

    class StrEnum(str, Enum):
        """An enum whose members are strings and are printed as their values."""

        __str__ = str.__str__


def from_iso(text: str) -> datetime:
    """Like `datetime.fromisoformat`, which accepts fewer formats in Python 3.10. Raises ValueError."""
    return datetime.fromisoformat(text) if sys.version_info >= (3, 11) else isoparse(text)


__all__ = ["UTC", "StrEnum", "from_iso"]
