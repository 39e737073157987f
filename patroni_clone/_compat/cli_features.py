"""The features that were built into the released `patronictl`."""

from ..features.upgrade.cli.attachments import UPGRADE

CLI = (UPGRADE,)
