"""The configuration files of the server, and the checks that their content passes before the server reads it."""

from .manager import Configuration

__all__ = ["Configuration"]
